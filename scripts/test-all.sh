#!/usr/bin/env bash
# Runs the whole suite: first the light packages in the build of `cargo run`, then the heavy ones in an optimized build.
# Optimizing the light ones would take longer than their tests do.
#
#   scripts/test-all.sh             all tests
#   scripts/test-all.sh --no-run    any options of `cargo test`
#
# The gate sets OPTIMIZED_BUILD to .cargo/light.toml, and names light packages that it has tested in TESTED_ALREADY.
set -uo pipefail
cd "$(dirname "$0")/.." || exit

# Every package that is not named here is light, so the tests of a new one cannot be forgotten.
# The two macro crates would change the features of the light build.
light=(--workspace)
heavy=(--config "${OPTIMIZED_BUILD:-.cargo/optimized.toml}" --features heavy-tests --package ringwork)
for name in ring core store chat kv index benches entity-tests scale-tests derive entity-macro; do
  light+=(--exclude "ringwork-$name")
  heavy+=(--package "ringwork-$name")
done
for name in ${TESTED_ALREADY:-}; do light+=(--exclude "ringwork-$name"); done

status=0
cargo test "${light[@]}" "$@" || status=1
cargo test "${heavy[@]}" "$@" || status=1
exit "$status"
