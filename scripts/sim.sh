#!/usr/bin/env bash
# Runs the simulator with our own crates fully optimized, and all assertions. The dependencies are those of `cargo test`.
#
#   scripts/sim.sh                   its tests and those of the examples, with all their seeds
#   scripts/sim.sh --seeds 300       any options of tests/sim/main.rs
set -euo pipefail
cd "$(dirname "$0")/.."

options=(--config profile.test.opt-level=2)
case "$*" in *--mutant*) options+=(--features ringwork/mutants) ;; esac

if [ "$*" = --mutants ]; then
  cargo test-heavy "${options[@]}" --test examples planted
fi
if [ $# -eq 0 ]; then
  RINGWORK_TEST_SCALE=full cargo test-heavy "${options[@]}" --test sim --test examples
else
  cargo test-heavy "${options[@]}" --test sim -- "$@"
fi
