# Starts nodes for the scripts of this folder, and ends them with the script. A script sets `base_port` and sources
# this file in the root of the repository.

target="$(realpath -m "${CARGO_TARGET_DIR:-target}")"
ringwork="${RINGWORK:-$target/debug/ringwork}"
node="http://127.0.0.1:$((base_port + 10))"
closed_port="$((base_port + 100))"
data="$(mktemp -d)"
started=()

stop_all() {
  local pid
  for pid in "${started[@]}"; do
    kill -INT "$pid" 2>/dev/null && wait "$pid" 2>/dev/null || true
  done
  started=()
}
trap 'stop_all; rm -rf "$data"' EXIT

# await LOG COMMAND...: waits until the command succeeds, as long as the process that was started last is alive.
await() {
  for _ in $(seq 1500); do
    if "${@:2}"; then return; fi
    kill -0 "${started[-1]}" 2>/dev/null || break
    sleep 0.2
  done
  cat "$1" >&2
  exit 1
}

# start_nodes NAME OPTION...
start_nodes() {
  [ -x "$ringwork" ] || { echo "there is no $ringwork; build it with: cargo build --bin ringwork" >&2; exit 2; }
  "$ringwork" dev --data-dir "$data/$1" "${@:2}" >"$data/$1.log" 2>&1 &
  started+=($!)
  await "$data/$1.log" grep -Eqs 'nodes? serves?:' "$data/$1.log"
}

# Sets `http_ports` and `pb_ports` to where clients reach the three nodes.
start_cluster() {
  start_nodes open --nodes 3 --base-port "$base_port"
  http_ports=($((base_port + 10)) $((base_port + 20)) $((base_port + 30)))
  pb_ports=($((base_port + 17)) $((base_port + 27)) $((base_port + 37)))
  [ -z "${THROUGH_NGINX:-}" ] || start_nginx
}

# Starts one node with TLS and logins, and points the command line at it.
start_closed_node() {
  start_nodes closed --tls --nodes 1 --base-port "$closed_port"
  export RINGWORK_NODE="https://127.0.0.1:$((closed_port + 10))"
  export RINGWORK_CERTIFICATES="$data/closed/certificates/operator"
  export AUTHORITY="$data/closed/certificates/authority.pem"
}

# nginx treats requests as it does by default, except that it would drop headers such as X-Riak-Index-age_int, and
# answer 502 for an object with more than 4 KiB of links or metadata.
start_nginx() {
  local prefix="$data/nginx" servers="" index port
  for index in "${!http_ports[@]}"; do
    port=$((base_port + 51 + index))
    servers+="server { listen 127.0.0.1:$port; location / { proxy_pass http://127.0.0.1:${http_ports[index]}; } }"
    http_ports[index]=$port
  done

  mkdir "$prefix"
  cat >"$prefix/nginx.conf" <<END
daemon off;
master_process off;
pid nginx.pid;
error_log stderr;
events {}
http {
  access_log off;
  underscores_in_headers on;
  proxy_buffer_size 32k;
  proxy_buffers 8 32k;
  $(for kind in client_body proxy fastcgi uwsgi scgi; do echo "${kind}_temp_path $kind;"; done)
  $servers
}
END
  "$THROUGH_NGINX" -p "$prefix" -c nginx.conf -e stderr &
  started+=($!)
  await /dev/null test -s "$prefix/nginx.pid"
}

create_type() {
  "$ringwork" bucket-type create "$@" --activate --node "$node" >/dev/null
}
