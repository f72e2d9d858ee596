#!/usr/bin/env bash
# Runs the benchmarks with the profile dist, with a bare echo server as the baseline, and prints a table. Takes under
# 15 minutes on two cores. The figures are only meaningful on an otherwise idle machine.
#
#   scripts/bench.sh                       all of it
#   scripts/bench.sh --only three          one part
#   scripts/bench.sh --peers               beside Redis, NATS and etcd, for docs/performance.md
#   scripts/bench.sh --peers --before FILE and beside another build of the program
#   scripts/bench.sh --entities            entities beside etcd, PostgreSQL and workerd, which must be on the PATH
#   scripts/bench.sh --costs               the write path; with --before FILE, beside another build
#   scripts/bench.sh --rounds 20           steadier ratios
#   PROFILE=release scripts/bench.sh       the build that `cargo install` makes
#   RINGWORK=FILE scripts/bench.sh         that program, such as the packaged one; the manual stays as it is
#   scripts/bench.sh --help                the parts, and where data goes
set -euo pipefail
cd "$(dirname "$0")/.."

commit="$(git rev-parse --short HEAD 2>/dev/null || echo 'a tree without a commit')"
git diff --quiet HEAD -- . ':!docs' 2>/dev/null || commit="$commit with changes"

if [[ " $* " == *" --peers "* ]] && ! { command -v redis-server && command -v nats-server && command -v etcd; } >/dev/null; then
  echo "--peers needs redis-server, nats-server and etcd on the PATH; Debian has packages of them" >&2
  exit 1
fi

export CARGO_PROFILE_RELEASE_STRIP=false   # allocations are counted by the names of functions
build() { cargo build --profile "${PROFILE:-dist}" "$@" --message-format=json-render-diagnostics; }
built="$(build -p ringwork -p ringwork-benches -p ringwork-index --features ringwork/otel \
  --bin ringwork --bench actor_node --bench entity_node --bench echo --bench transfer --bench suite \
  --bench beside_tantivy)"
# Prints the path of the named executable that cargo built.
program() {
  local path
  path="$(sed -n "s/.*\"executable\":\"\([^\"]*\/$1\(-[0-9a-f]*\)\{0,1\}\)\".*/\1/p" <<<"$built" | tail -n 1)"
  [ -x "$path" ] || { echo "cargo has not said where it put $1" >&2; exit 1; }
  echo "$path"
}

arguments=()
[ -n "${RINGWORK:-}" ] || arguments+=(--write docs)
for argument in "$@"; do
  arguments+=("$argument")
  if [ "$argument" = --peers ]; then
    arguments+=("$(program entity_node)")
  elif [ "$argument" = --entities ]; then
    # The feature gives the ledger the exporter of traces.
    built+=$'\n'"$(build -p ringwork-entity-tests --bin ledger --features ringwork-entity-tests/heavy-tests)"
    arguments+=("$(program ledger)")
  fi
done

exec "$(program suite)" --ringwork "${RINGWORK:-$(program ringwork)}" --echo "$(program echo)" \
  --transfer "$(program transfer)" --actor-node "$(program actor_node)" --beside-tantivy "$(program beside_tantivy)" \
  --commit "$commit" "${arguments[@]}"
