#!/usr/bin/env bash
# The checks that take too long for .ci/run, in the optimized build of the heavy tests. Run them before a release, and
# after a change to replication, handoff or storage.
#
#   scripts/long-tests.sh                                     many seeds, upgrades, all clients, and tests/long
#   RINGWORK_TEST_SCALE=full scripts/long-tests.sh moving     only these clusters, at their full size
set -euo pipefail
cd "$(dirname "$0")/.."

if [ $# -eq 0 ]; then
  .ci/run setup drills
  PATH="$PATH:${CARGO_TARGET_DIR:-$PWD/target}/tools/s3/bin"

  PROPTEST_CASES=256 scripts/test-all.sh
  RINGWORK_TEST_SCALE=full cargo test-heavy --test entities rollouts::changes_that_pass
  scripts/sim.sh --seeds 300
  scripts/sim.sh --seeds 500 --history busy
  for history in links archive readers deletions expiry subscriptions; do scripts/sim.sh --seeds 500 --history "$history"; done
  for history in undelete rollback; do scripts/sim.sh --seeds 100 --history "$history"; done
  scripts/sim.sh
  scripts/sim.sh --mutants
  scripts/scale.sh
  LOSS_SEEDS=0..500 AUTOMATION_SEEDS=0..500 CAPACITY_SEEDS=0..500 VERDICT_SEEDS=0..500 cargo test-heavy --test losses
  scripts/released-programs.sh
  releases="$(scripts/releases.sh)"
  for release in $releases; do RINGWORK_OLD= scripts/upgrade.sh "$release"; done
  cargo build --workspace --profile test --config .cargo/optimized.toml --features heavy-tests,entities \
    --bins --example two_modules --example bank
  tests/manual/first_hour.py "${CARGO_TARGET_DIR:-target}/debug/ringwork"
  tests/visitors/run
  tests/drills/storages.py "${CARGO_TARGET_DIR:-target}/debug/examples/bank"
  tests/drills/disaster.py "${CARGO_TARGET_DIR:-target}/debug/examples/two_modules"
  tests/drills/replication.py "${CARGO_TARGET_DIR:-target}/debug/examples/two_modules" sites move stream
  tests/drills/kills.py "${CARGO_TARGET_DIR:-target}/debug/ringwork"
  cargo test --package ringwork-entity --features calendar --lib store::jobs
  tests/drills/box_office.py
  scripts/other-systems.sh
  tests/clients/node --install
  tests/clients/node
  tests/clients/nginx
  scripts/packages.sh "${CARGO_TARGET_DIR:-target}/debug/ringwork"
fi
cargo build --workspace --profile test --config .cargo/optimized.toml --features entities --example bank
if [ $# -eq 0 ]; then
  tests/drills/sweep.py "${CARGO_TARGET_DIR:-target}/debug/examples/bank"
  tests/drills/growth.py "${CARGO_TARGET_DIR:-target}/debug/examples/bank"
fi
RUST_TEST_THREADS="${RUST_TEST_THREADS:-1}" cargo test-heavy --test long -- "$@"

# These need release builds, and most judge speed, so the machine must be otherwise idle. They take some hours.
if [ $# -eq 0 ]; then
  scripts/installed.sh
  scripts/guard.sh --release

  release="${CARGO_TARGET_DIR:-target}/release"
  cargo build --release -p ringwork-entity-tests --bin ledger
  cargo build --release --features entities --bin ringwork --example shop --example bank --example notes
  tests/drills/availability.py "$release/examples/notes"
  tests/drills/contention.py "$release/ringwork"
  tests/drills/search_changes.py "$release/ringwork" changes
  tests/drills/search_changes.py "$release/ringwork" loading
  tests/drills/search_changes.py "$release/ringwork" leave
  tests/drills/expiry.py "$release/ringwork"
  tests/manual/event_source.py "$release/ringwork"
  (ulimit -S -n hard && tests/drills/hostile.py "$release/ringwork")
  tests/drills/method.py "$release/ledger"
  tests/drills/deploy.py "$release/ledger"
  tests/drills/aging.py "$release/ledger" "$release/ringwork"
  tests/drills/soak.py "$release/examples/shop"
  tests/drills/capacity.py "$release/examples/bank" grow filled estimate refuse aside tight index journal down --ext4
  tests/drills/half_broken.py "$release/examples/bank" links slow --secured
  tests/drills/deploy_files.py "$release/ringwork"
  # At full load an archive exceeds its limit for the CPU; docs/performance.md has both figures.
  tests/drills/archive_cost.py "$release/ringwork" memory cpu --rate 4000

  cargo build --release --features s3,entities --example till
  tests/drills/production.py "$release/examples/till"
fi
