#!/usr/bin/env bash
# The checks that take too long for .ci/run. Run them before a release, and after a change to a protocol.
#
#   scripts/long-tests.sh                                     all of them
#   scripts/long-tests.sh moving                              the tests of clusters with much data that have this name
#   RINGWORK_TEST_SCALE=full scripts/long-tests.sh moving     these, with the sizes of docs/measurements.md
set -euo pipefail
cd "$(dirname "$0")/.."

step() { printf '\n== %s (%s s so far)\n' "$1" "$SECONDS"; }

# One at a time: each of them keeps two cores busy.
step "clusters with much data"
RUST_TEST_THREADS="${RUST_TEST_THREADS:-1}" cargo test --workspace --config .cargo/optimized.toml --test long -- "$@"
[ $# -eq 0 ] || exit 0

step "tests: more generated cases"
PROPTEST_CASES=256 cargo test --workspace

step "simulator: 300 seeds, and its tests with all their seeds"
scripts/sim.sh --seeds 300
scripts/sim.sh

step "simulator: every planted bug is found"
scripts/sim.sh --mutants

step "done"
