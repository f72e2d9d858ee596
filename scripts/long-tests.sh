#!/usr/bin/env bash
# Runs the tests of clusters with much data (tests/long), in the optimized build of scripts/sim.sh. They run one at a time.
#
#   scripts/long-tests.sh                                     all of them
#   RINGWORK_TEST_SCALE=full scripts/long-tests.sh moving     these, with the sizes of docs/measurements.md
set -euo pipefail
cd "$(dirname "$0")/.."

RUST_TEST_THREADS="${RUST_TEST_THREADS:-1}" cargo test --workspace --config .cargo/optimized.toml --test long -- "$@"
