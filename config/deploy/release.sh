#!/bin/sh
# Builds the program, and applies it and compose.yaml to one node after the other. 'up' would restart them all at once.
#
#   config/deploy/release.sh
#
# It waits for up to TIMEOUT_SECONDS. With WITHOUT_WAITING=yes, it also stops nodes that the cluster cannot spare.
set -eu
cd "$(dirname "$0")"

export COMPOSE_IGNORE_ORPHANS=true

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

show_warning() { echo "$1" | grep '^warning: ' >&2 || true; }

# keep_waiting REASON gives up if a new node has crashed, or the time is over.
keep_waiting() {
  set -- "$(echo "$1" | tail -n 1)"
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

# is_spared NODE sets `reason`. A program that does not know the condition ends with code 2.
is_spared() {
  reason="$(ask "$1" wait spared --or-dead --timeout 15s 2>&1)" || { [ $? = 2 ] && reason="$(ask "$1" wait safe --timeout 15s 2>&1)"; }
}

take_turn() {
  echo "replacing $1"
  replace "$1"
  left="$(for other in $left; do [ "$other" = "$1" ] || echo "$other"; done)"
}

# Replaces the nodes that do not run, or else one that the cluster can spare. A broken node can always be spared.
replace_next() {
  next=
  for node in $left; do
    if is_stopped "$node"; then next="$next $node"; fi
  done
  for node in $left; do
    if [ -z "$next" ]; then
      if is_spared "$node"; then
        next=" $node"
        show_warning "$reason"
      else
        keep_waiting "$node: $(echo "$reason" | sed -n '$s/^error: //;$p')"
      fi
    fi
  done

  for node in $next; do take_turn "$node"; done
  replaced="$replaced $next"
  for node in $next; do await "$node" ready; done
}

# Only the crash of a node that had been running ends this. Each gets a minute to serve.
replace_without_waiting() {
  for node in $nodes; do
    if is_stopped "$node"; then take_turn "$node"; fi
  done

  for node in $left; do
    take_turn "$node"
    replaced="$replaced $node"
    for _ in 1 2 3 4 5 6 7 8 9 10; do
      if reason="$(ask "$node" wait ready --timeout 5s 2>&1)"; then break; else keep_waiting "$reason"; fi
    done
  done

  replaced="$nodes"
  for node in $nodes; do await "$node" ready; done
}

roll_out() {
  left="$nodes"
  if [ -n "${WITHOUT_WAITING:-}" ]; then
    replace_without_waiting
  else
    while [ -n "$left" ]; do replace_next; done
    for node in $nodes; do await "$node" settled; done
    await "$node" safe
  fi
}

# report_success ANSWER repeats the warning of 'wait archived', such as that the cluster waits for its restore.
report_success() {
  echo "All nodes and the backup service run the release."
  show_warning "$1"
}

services="$(compose config --services)"
nodes="$(echo "$services" | grep -x 'n[0-9]*' | sort)"

# The last step removes the containers that the file no longer has.
for container in $(compose ps --format '{{.Service}}={{.ID}}' | grep '^n[0-9]*='); do
  if ! echo "$nodes" | grep -qx "${container%=*}" && docker exec "${container#*=}" ringwork wait ready --timeout 3s >/dev/null 2>&1; then
    fail "${container%=*} serves, but is not in compose.yaml. Run 'cluster keep' first, or 'deploy compose' with more --nodes."
  fi
done

# A node that got another secret would be cut off from its own cluster.
for node in $nodes; do
  if used="$(compose exec -T "$node" cat /run/secrets/authority.pem </dev/null 2>/dev/null)"; then
    [ "$used" != "$(cat secret/authority.pem)" ] || { other_secret=; break; }
    other_secret=yes
  fi
done
[ -z "${other_secret:-}" ] || fail "The nodes have another secret. Put that into config/deploy/secret. No node was stopped."

# Without it, a cluster that still waits for its restore would serve although it is empty.
for container in $(compose ps --all --quiet); do
  if docker inspect --format '{{json .Config.Env}}' "$container" | grep -q '"RINGWORK__CLUSTER__AWAIT_RESTORE=true"'; then
    export RINGWORK__CLUSTER__AWAIT_RESTORE="${RINGWORK__CLUSTER__AWAIT_RESTORE:-true}"
  fi
done

compose build
for node in $nodes; do
  compose run --rm --no-deps -T "$node" config check </dev/null || fail "The settings of $node are wrong. No node was stopped."
done

roll_out
COMPOSE_IGNORE_ORPHANS=false compose up --detach --no-deps --remove-orphans prometheus
compose restart prometheus

replace backup
until reason="$(ask backup wait archived --timeout 10s 2>&1)"; do
  if is_stopped backup; then
    show_log backup
    fail "The nodes run the release, but the backup service does not work."
  fi
  keep_waiting "$reason"
done
report_success "$reason"
