#!/bin/sh
# Builds the program, and applies it and compose.yaml to one node after the other. 'up' would restart them all at once.
#
#   config/deploy/release.sh
#
# It waits for up to TIMEOUT_SECONDS. With WITHOUT_WAITING=yes, it also stops nodes that the cluster cannot spare.
set -eu
cd "$(dirname "$0")"

fail() { echo "$*" >&2; exit 1; }
compose() { docker compose -f compose.yaml "$@"; }
ask() { service="$1"; shift; compose exec -T "$service" ringwork "$@" </dev/null; }
replace() { compose up --detach --no-deps "$1"; }
show_log() { compose logs --tail 20 "$1" >&2; }
is_stopped() {
  running="$(compose ps --status running --services)" || fail "Docker does not answer."
  ! echo "$running" | grep -qx "$1"
}

deadline=$(($(date +%s) + ${TIMEOUT_SECONDS:-3600}))
replaced=
shown=

# keep_waiting REASON gives up if a new node has crashed, or the time is over.
keep_waiting() {
  for new in $replaced; do
    if is_stopped "$new"; then
      show_log "$new"
      fail "$new does not run with this release. No further node was stopped; correct the release or go back, and run this again."
    fi
  done

  [ "$(date +%s)" -lt "$deadline" ] || fail "The time is over: ${1#error: }"
  [ "$1" = "$shown" ] || echo "waiting: ${1#error: }"
  shown="$1"
  sleep 1
}

# await NODE CONDITION
await() {
  until reason="$(ask "$1" wait "$2" --timeout 5s 2>&1)"; do keep_waiting "$reason"; done
}

# Replaces the nodes that do not run, or else one that the cluster can spare. A broken node can always be spared.
replace_next() {
  next=
  for node in $left; do
    if [ -n "${WITHOUT_WAITING:-}" ] || is_stopped "$node"; then next="$next $node"; fi
  done
  for node in $left; do
    if [ -z "$next" ]; then
      if reason="$(ask "$node" wait spared --timeout 15s 2>&1)"; then next=" $node"; else keep_waiting "$node: ${reason#error: }"; fi
    fi
  done

  for node in $next; do
    echo "replacing $node"
    replace "$node"
    replaced="$replaced $node"
    left="$(for other in $left; do [ "$other" = "$node" ] || echo "$other"; done)"
  done
  for node in $next; do await "$node" ready; done
}

roll_out() {
  left="$nodes"
  while [ -n "$left" ]; do replace_next; done
  for node in $nodes; do await "$node" settled; done
  await "$node" safe
}

services="$(compose config --services)"
nodes="$(echo "$services" | grep -x 'n[0-9]*' | sort)"

# The last step removes the containers that the file no longer has.
for container in $(compose ps --format '{{.Service}}={{.ID}}' | grep '^n[0-9]*='); do
  if ! echo "$nodes" | grep -qx "${container%=*}" && docker exec "${container#*=}" ringwork wait ready --timeout 3s >/dev/null 2>&1; then
    fail "${container%=*} serves, but is not in compose.yaml. Run 'cluster keep' first, or 'deploy compose' with more --nodes."
  fi
done

compose build
for node in $nodes; do
  compose run --rm --no-deps -T "$node" config check </dev/null || fail "The settings of $node are wrong. No node was stopped."
done

roll_out
compose up --detach --no-deps --remove-orphans prometheus
compose restart prometheus
compose up --no-deps --wait backup || { show_log backup; fail "The nodes run the release, but the backup service does not work."; }
echo "All nodes and the backup service run the release."
