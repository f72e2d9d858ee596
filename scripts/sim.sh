#!/usr/bin/env bash
# Runs the simulator with our own crates optimized, and all assertions. The dependencies are those of `cargo test`.
#
#   scripts/sim.sh                   its tests and those of the examples, with all their seeds
#   scripts/sim.sh --seeds 300       any options of tests/sim/main.rs
set -euo pipefail
cd "$(dirname "$0")/.."

options=(--workspace --config .cargo/optimized.toml)
case "$*" in *--mutant*) options+=(--features ringwork/mutants) ;; esac

if [ "$*" = --mutants ]; then
  cargo test "${options[@]}" --test examples planted
fi
if [ $# -eq 0 ]; then
  RINGWORK_TEST_SCALE=full cargo test "${options[@]}" --test sim --test examples
else
  cargo test "${options[@]}" --test sim -- "$@"
fi
