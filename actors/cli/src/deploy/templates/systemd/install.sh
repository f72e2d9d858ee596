#!/bin/sh
# Installs the program on all machines, or replaces it on one after the other. It needs ssh, and sudo without a password.
#
#   @OUT@/systemd/install.sh target/@PROFILE@/@PROGRAM@
#
# It waits for up to TIMEOUT_SECONDS. With WITHOUT_WAITING=yes, it also stops nodes that the cluster cannot spare.
# To replace a lost cluster, run it with RINGWORK__CLUSTER__AWAIT_RESTORE=true, which lasts until you say false; see
# docs/disaster-recovery.md.
# shellcheck disable=SC2029 # the arguments of ssh are meant to be expanded here
set -eu
program="$(realpath "${1:?name the program to install}")"
cd "$(dirname "$0")"

nodes="@SSH_HOSTS@"
# It keeps the backups and runs Prometheus. It needs Debian's package prometheus, or a /usr/bin/prometheus.
operations="@OPERATIONS@"
await_restore="${RINGWORK__CLUSTER__AWAIT_RESTORE:-}"
# The new files wait here, so that a node that restarts by itself does not get them before its turn.
staged=/usr/lib/@NAME@-next

fail() { echo "$*" >&2; exit 1; }
ssh() { command ssh -o ConnectTimeout=30 -o ServerAliveInterval=20 "$@"; }
show_log() { ssh -n "$1" "sudo journalctl --no-pager --lines 20 --unit ${2:-@NAME@}" >&2; }

# put HOST FILE PATH MODE [GROUP]
put() {
  ssh "$1" "sudo install -D -m $4 -g ${5:-root} /dev/stdin $3.next && sudo mv $3.next $3" <"$2"
}

# start HOST SERVICE
start() {
  put "$1" "$2.service" "/etc/systemd/system/$2.service" 644
  ssh -n "$1" "sudo systemctl daemon-reload && sudo systemctl --quiet enable $2 && sudo systemctl restart $2"
}

# add_package NAME installs it on the machine for operations.
add_package() {
  ssh -n "$operations" "sudo apt-get update -qq && sudo DEBIAN_FRONTEND=noninteractive apt-get install -qq --yes --no-install-recommends $1"
}

# ask HOST WORDS... runs a command of the new program at that machine's node. Only on loopback does silence show that a node
# is dead, so that is used only if the installed settings listen there.
ask() {
  machine="$1"
  shift
  case "$machine" in *:*) outside="[$machine]" ;; *) outside="$machine" ;; esac
  ssh -n "$machine" "cd / && at='$outside' && if grep -qsF -e 0.0.0.0:8098 -e '[::]:8098' /etc/@NAME@/@NAME@.toml; then at=localhost; fi &&
    sudo -u @NAME@ env RINGWORK_NODE=\"https://\$at:8098\" RINGWORK_CERTIFICATES=/etc/@NAME@/secret $staged/@PROGRAM@ $*"
}

# is_stopped HOST [SERVICE]
is_stopped() {
  state="$(ssh -n "$1" "systemctl show --value --property ActiveState ${2:-@NAME@}")" || fail "$1 cannot be reached."
  [ "$state" != active ]
}

replace() {
  ssh -n "$1" "sudo cp -p $staged/@NAME@.toml /etc/@NAME@/ && sudo cp -p $staged/@NAME@.service /etc/systemd/system/ &&
    sudo cp -p $staged/@PROGRAM@ /usr/bin/@PROGRAM@.next && sudo mv /usr/bin/@PROGRAM@.next /usr/bin/@PROGRAM@ &&
    sudo systemctl daemon-reload && sudo systemctl --quiet enable @NAME@ && sudo systemctl restart @NAME@"
}

@ROLLOUT@

# A machine that got another secret would be cut off from its own cluster.
for host in $nodes $operations; do
  ssh -n "$host" true || fail "$host cannot be reached. Nothing was changed."
  ssh "$host" "[ ! -e /etc/@NAME@/secret ] || sudo cmp -s - /etc/@NAME@/secret/authority.pem" <../secret/authority.pem ||
    fail "$host has another secret. Put that into @OUT@/secret; or, if its cluster is gone, remove /etc/@NAME@/secret there."
done

for host in $nodes; do
  # This fails if the name belongs to another account, which must not read the secret.
  ssh -n "$host" "getent passwd @NAME@ | grep -q :/var/lib/@NAME@: ||
    sudo useradd --system --user-group --home-dir /var/lib/@NAME@ @NAME@"
  for file in authority.pem authority-key.pem monitor-token backup-token; do
    put "$host" "../secret/$file" "/etc/@NAME@/secret/$file" 640 @NAME@
  done
  if [ -n "$await_restore" ]; then
    printf '[Service]\nEnvironment=RINGWORK__CLUSTER__AWAIT_RESTORE=%s\n' "$await_restore" |
      put "$host" /dev/stdin /etc/systemd/system/@NAME@.service.d/await-restore.conf 644
  fi

  put "$host" "$program" "$staged/@PROGRAM@" 755
  put "$host" "$host.toml" "$staged/@NAME@.toml" 644
  put "$host" @NAME@.service "$staged/@NAME@.service" 644
  ask "$host" config check --config "$staged/@NAME@.toml" >/dev/null || fail "The settings of $host are wrong. No node was stopped."
done
roll_out

put "$operations" "$program" /usr/bin/@PROGRAM@ 755
for file in authority.pem monitor-token backup-token; do
  case " $nodes " in
    *" $operations "*) ;;
    *) put "$operations" "../secret/$file" "/etc/@NAME@/secret/$file" 600 ;;
  esac
done
put "$operations" ../secret-s3.env /etc/@NAME@/s3.env 600 #?s3
ssh -n "$operations" "[ -s /etc/ssl/certs/ca-certificates.crt ] || [ ! -x /usr/bin/apt-get ]" || add_package ca-certificates #?s3
start "$operations" @NAME@-backup

put "$operations" prometheus.yml /etc/@NAME@/prometheus.yml 644
put "$operations" alerts.yml /etc/@NAME@/alerts.yml 644
if ! ssh -n "$operations" "[ -x /usr/bin/prometheus ]"; then
  # The package's own service would listen on all addresses, without a login.
  ssh -n "$operations" "sudo systemctl mask prometheus"
  add_package prometheus
fi
start "$operations" @NAME@-prometheus

until reason="$(ask "${nodes%% *}" wait archived --timeout 10s --node "@URLS@" 2>&1)"; do
  if is_stopped "$operations" @NAME@-backup; then
    show_log "$operations" @NAME@-backup
    fail "The nodes run the release, but the backup service does not work."
  fi
  keep_waiting "$reason"
done
if is_stopped "$operations" @NAME@-prometheus; then
  show_log "$operations" @NAME@-prometheus
  fail "The nodes run the release, but Prometheus does not."
fi
report_success "$reason"
