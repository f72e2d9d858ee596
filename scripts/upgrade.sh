#!/usr/bin/env bash
# Tests a rolling upgrade from an earlier release. Builds that release in a worktree under target/, then runs
# tests/process/cluster/upgrade.rs: nodes are replaced one by one under load, and nodes of each release join a cluster
# of the other.
#
#   scripts/upgrade.sh                       from dde38ead
#   scripts/upgrade.sh COMMIT                from another one
#   RINGWORK_OLD=PROGRAM scripts/upgrade.sh  with a program that is there already
set -euo pipefail
cd "$(dirname "$0")/.."

if [ -z "${RINGWORK_OLD:-}" ]; then
  commit="$(git rev-parse --short --verify "${1:-dde38ead}^{commit}")"
  tree="$PWD/target/upgrade/$commit"
  [ -e "$tree/Cargo.toml" ] || git worktree add --detach "$tree" "$commit"
  (cd "$tree" && CARGO_TARGET_DIR="$tree/target" cargo build --release --locked --bin ringwork)
  RINGWORK_OLD="$tree/target/release/ringwork"
fi
[ -x "$RINGWORK_OLD" ] || { echo "RINGWORK_OLD=$RINGWORK_OLD is no program" >&2; exit 2; }
export RINGWORK_OLD="$(realpath "$RINGWORK_OLD")"
exec cargo test-heavy --test process cluster::upgrade -- --nocapture
