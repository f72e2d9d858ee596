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
