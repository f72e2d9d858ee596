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
