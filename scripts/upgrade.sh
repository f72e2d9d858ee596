#!/usr/bin/env bash
# Tests a rolling upgrade from an earlier release, which it builds in a worktree under target/.
#
# In tests/process/cluster/upgrade.rs, nodes are replaced one by one under load, and nodes of each release join a cluster
# of the other. From 0.2.0 on, tests/drills/upgrade.py also replaces the nodes of the examples `bank` and `shop`.
#
#   scripts/upgrade.sh                       from the newest release in tests/released/releases.txt
#   scripts/upgrade.sh COMMIT                from another commit
#   RINGWORK_OLD=PROGRAM scripts/upgrade.sh  with a program that is built already, and `examples/{bank,shop}` beside it
set -euo pipefail
cd "$(dirname "$0")/.."

if [ -z "${RINGWORK_OLD:-}" ]; then
  release="${1:-$(scripts/releases.sh 1)}"
  commit="$(git rev-parse --short --verify "$release^{commit}")"
  tree="$PWD/target/upgrade/$commit"
  [ -e "$tree/Cargo.toml" ] || git worktree add --detach "$tree" "$commit"

  # The shop came with 0.2.0, as did the workflows and archives that the drill needs.
  programs=(--bin ringwork)
  [ ! -e "$tree/examples/shop.rs" ] || programs+=(--features entities --example bank --example shop)
  (cd "$tree" && CARGO_TARGET_DIR="$tree/target" cargo build --release --locked "${programs[@]}")
  RINGWORK_OLD="$tree/target/release/ringwork"
fi
[ -x "$RINGWORK_OLD" ] || { echo "RINGWORK_OLD=$RINGWORK_OLD is no program" >&2; exit 2; }
old="$(realpath "$RINGWORK_OLD")"
unset RINGWORK_OLD

RINGWORK_OLD="$old" cargo test-heavy --test process cluster::upgrade -- --nocapture

old_examples="$(dirname "$old")/examples"
if [ ! -x "$old_examples/shop" ]; then
  echo "entities were not upgraded, because there is no $old_examples/shop"
  exit 0
fi

new_examples="${CARGO_TARGET_DIR:-target}/debug/examples"
cargo build --workspace --profile test --config .cargo/optimized.toml --features heavy-tests,entities \
  --example bank --example shop
tests/drills/upgrade.py "$old_examples/bank" "$new_examples/bank"
tests/drills/upgrade.py "$old_examples/shop" "$new_examples/shop" --short
