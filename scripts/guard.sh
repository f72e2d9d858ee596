#!/usr/bin/env bash
# Counts the instructions and allocations of the main paths (benches/counted) and compares them with those on record:
# fails when a path grew by more than 15 %, says so when one fell by as much.
#
#   scripts/guard.sh                     all paths, in the gate's build (benches/instructions.toml)
#   scripts/guard.sh send get            some of them
#   scripts/guard.sh --record            renews the record; say in the commit why it changed
#   scripts/guard.sh --release [...]     the same in the profile `release` (benches/instructions-release.toml)
#
# The gate counts code that it compiles anyway, which is good for noticing a change. Only the counts of the release
# build say what users run. Without valgrind or strace it reports that it was skipped.
set -euo pipefail
cd "$(dirname "$0")/.."

record=benches/instructions.toml
grown_percent_max=15
export CARGO_TERM_COLOR=never

build=(--profile test --config .cargo/light.toml --workspace --features heavy-tests,entities)
build_name=.cargo/light.toml
if [ "${1:-}" = --release ]; then
  shift
  record=benches/instructions-release.toml
  # valgrind finds the counted section by its symbol.
  build=(--release --package ringwork --package ringwork-benches --features ringwork/entities
    --config 'profile.release.package.ringwork-benches.strip="none"')
  build_name='the profile release'
fi

renew=
if [ "${1:-}" = --record ]; then renew=yes; shift; fi

skip() { echo "SKIPPED scripts/guard.sh: $1" >&2; exit 0; }

command -v valgrind >/dev/null || skip "valgrind is not here (apt-get install valgrind)."
command -v strace >/dev/null || skip "strace is not here (apt-get install strace)."
toolchain="$(rustc --version)"
host="$(rustc -vV | sed -n 's/^host: //p')"
if [ -z "$renew" ] && ! grep -qxF "host = \"$host\"" "$record"; then
  skip "$record is of another kind of machine than $host."
fi

program="$(cargo build "${build[@]}" --bench counted --message-format=json-render-diagnostics |
  sed -n 's/.*"executable":"\([^"]*\/counted-[^"]*\)".*/\1/p' | tail -n 1)"
[ -x "$program" ] || { echo "cargo has not said where it put benches/counted" >&2; exit 1; }

work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
export program work

# One path: instructions for each operation, within counted_section alone, so that neither set-up nor the loading of
# the program is in them.
count() {
  local name="$1" operations="$2" out="$work/$1"
  # rustix asks the kernel where its clocks are, gets the answer for valgrind itself, and crashes. If that call fails,
  # it reads a file that valgrind provides.
  if ! strace -f --seccomp-bpf -o /dev/null -e trace=prctl -e inject=prctl:error=EINVAL \
    valgrind --tool=callgrind --collect-atstart=no --toggle-collect='*counted_section*' \
    --compress-strings=no --callgrind-out-file="$out.callgrind" "$program" "$name" "$operations" >"$out.log" 2>&1; then
    cat "$out.log" >&2
    return 1
  fi
  local total
  total="$(sed -n 's/^totals: //p' "$out.callgrind" | head -n 1)"
  [ "${total:-0}" -gt "$operations" ] || { echo "$name: nothing was counted" >&2; return 1; }
  echo $((total / operations)) >"$out.count"

  # The calls of the allocator. A line "calls=" follows the name of the function that is called.
  awk -v operations="$operations" '
    /^cfn=/ { allocates = /^cfn=mi_(malloc|zalloc|realloc)_aligned$/ }
    /^calls=/ && allocates { calls += substr($1, 7) }
    END { printf "%.0f\n", calls / operations }' "$out.callgrind" >"$out-allocations.count"
}
export -f count

"$program" >"$work/paths"
if [ $# -gt 0 ]; then
  for name in "$@"; do
    grep -q "^$name " "$work/paths" || { echo "no path is named $name: $(cut -d' ' -f1 "$work/paths" | xargs)" >&2; exit 2; }
  done
  grep -E "^($(IFS='|'; echo "$*")) " "$work/paths" >"$work/chosen"
else
  cp "$work/paths" "$work/chosen"
fi
xargs -P "$(nproc)" -L 1 bash -c 'count "$1" "$2"' _ <"$work/chosen"

if [ -n "$renew" ]; then
  [ $# -eq 0 ] || { echo "--record renews all of them" >&2; exit 2; }
  {
    echo "# Instructions and allocations of one operation of each path of benches/counted, with $build_name."
    echo "# Made by scripts/guard.sh --record, and compared by that script."
    echo "toolchain = \"$toolchain\""
    echo "host = \"$host\""
    echo
    echo "[instructions]"
    while read -r name _; do echo "$name = $(cat "$work/$name.count")"; done <"$work/paths"
    echo
    echo "[allocations]"
    while read -r name _; do echo "$name-allocations = $(cat "$work/$name-allocations.count")"; done <"$work/paths"
  } >"$record"
  cat "$record"
  exit 0
fi

grep -qxF "toolchain = \"$toolchain\"" "$record" ||
  echo "note: $record is of $(sed -n 's/^toolchain = //p' "$record"), this is \"$toolchain\""
worst=0
printf '%-28s %12s %12s %9s\n' path 'on record' now change
while read -r name _; do
  now="$(cat "$work/$name.count")"
  before="$(sed -n "s/^$name = //p" "$record")"
  if [ -z "$before" ]; then
    printf '%-28s %12s %12s            not on record: renew it\n' "$name" - "$now"
    worst=1
    continue
  fi
  change=$(((now - before) * 1000 / (before > 0 ? before : 1)))
  remark=
  if [ $((now * 100)) -gt $((before * (100 + grown_percent_max))) ]; then
    remark="GREW by more than $grown_percent_max %"
    worst=1
  elif [ $((now * 100)) -lt $((before * (100 - grown_percent_max))) ]; then
    remark="fell by as much: renew the record, or the gain can be lost again unseen"
  fi
  sign=+ size=$change
  if [ "$change" -lt 0 ]; then sign=- size=$((-change)); fi
  printf '%-28s %12s %12s %9s %% %s\n' "$name" "$before" "$now" "$sign$((size / 10)).$((size % 10))" "$remark"
done < <(cat "$work/chosen"; sed 's/ /-allocations /' "$work/chosen")
if [ "$worst" -ne 0 ]; then
  echo "Look with: callgrind_annotate on a run of benches/counted; see docs/internals/testing.md. If the cost is needed," \
    "scripts/guard.sh --record renews the record."
fi
exit "$worst"
