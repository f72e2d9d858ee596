#!/usr/bin/env bash
# Simulates large clusters, and prints what each node pays. It fails if that grows from 30 to 300 nodes.
#
#   scripts/scale.sh                      3, 30 and 300 nodes; each cluster then loses a zone, restarts and grows
#   SCALE_FAULTS= scripts/scale.sh 999    these sizes, and only the costs
#   SCALE_SEED=7 scripts/scale.sh 60      another run
#   PROFILE=release scripts/scale.sh      without assertions in the nodes; it needs a build of its own
set -euo pipefail
cd "$(dirname "$0")/.."

export SCALE_NODES="${*:-3 30 300}"
export SCALE_FAULTS="${SCALE_FAULTS-$SCALE_NODES}"
[ -z "${PROFILE:-}" ] ||
  exec cargo test --profile "$PROFILE" -p ringwork-scale-tests --features heavy-tests --test scale -- --nocapture
exec cargo test-heavy --test scale --config profile.test.opt-level=2 -- --nocapture
