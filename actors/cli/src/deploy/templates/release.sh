#!/bin/sh
# Builds the program, and applies it and compose.yaml to one node after the other. 'up' would restart them all at once.
#
#   @OUT@/release.sh
#
# It waits for up to TIMEOUT_SECONDS. With WITHOUT_WAITING=yes, it also stops nodes that the cluster cannot spare.
set -eu
cd "$(dirname "$0")"

export COMPOSE_IGNORE_ORPHANS=true

fail() { echo "$*" >&2; exit 1; }
compose() { docker compose -f compose.yaml "$@"; }
ask() { service="$1"; shift; compose exec -T "$service" @PROGRAM@ "$@" </dev/null; }
replace() { compose up --detach --no-deps "$1"; }
show_log() { compose logs --tail 20 "$1" >&2; }
is_stopped() {
  running="$(compose ps --status running --services)" || fail "Docker does not answer."
  ! echo "$running" | grep -qx "$1"
}

@ROLLOUT@

services="$(compose config --services)"
nodes="$(echo "$services" | grep -x 'n[0-9]*' | sort)"

# The last step removes the containers that the file no longer has.
for container in $(compose ps --format '{{.Service}}={{.ID}}' | grep '^n[0-9]*='); do
  if ! echo "$nodes" | grep -qx "${container%=*}" && docker exec "${container#*=}" @PROGRAM@ wait ready --timeout 3s >/dev/null 2>&1; then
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
[ -z "${other_secret:-}" ] || fail "The nodes have another secret. Put that into @OUT@/secret. No node was stopped."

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
