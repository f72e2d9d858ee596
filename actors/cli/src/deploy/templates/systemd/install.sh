#!/bin/sh
# Installs the program on all machines, or replaces it on one after the other. It needs ssh, and sudo without a password.
#
#   @OUT@/systemd/install.sh target/@PROFILE@/@PROGRAM@
#
# To replace a lost cluster, run it with RINGWORK__CLUSTER__AWAIT_RESTORE=true; see docs/disaster-recovery.md.
set -eu
program="$(realpath "${1:?name the program to install}")"
cd "$(dirname "$0")"

hosts="@SSH_HOSTS@"
# It keeps the backups and runs Prometheus. It needs Debian's package prometheus, or a /usr/bin/prometheus.
operations="@OPERATIONS@"

export RINGWORK_NODE="@FIRST_URL@" RINGWORK_CERTIFICATES=../secret
unset RINGWORK_LOGIN RINGWORK_LOGIN_FILE
await_restore="${RINGWORK__CLUSTER__AWAIT_RESTORE:-}"

# put HOST FILE PATH MODE [GROUP]
put() {
  # shellcheck disable=SC2029 # the arguments are meant to be expanded here
  ssh "$1" "sudo install -D -m $4 -g ${5:-root} /dev/stdin $3.next && sudo mv $3.next $3" <"$2"
}

# start HOST SERVICE
start() {
  put "$1" "$2.service" "/etc/systemd/system/$2.service" 644
  ssh -n "$1" "sudo systemctl daemon-reload && sudo systemctl enable $2 && sudo systemctl restart $2"
}

# A node that got another secret would be cut off from the others.
for host in $hosts; do
  if ! ssh "$host" "[ ! -e /etc/@NAME@/secret ] || sudo cmp -s - /etc/@NAME@/secret/authority.pem" <../secret/authority.pem; then
    echo "$host has another secret, or cannot be reached. Put the cluster's secret into @OUT@/secret." >&2
    exit 1
  fi
done

for host in $hosts; do
  # A node that runs is restarted only while the others can spare it.
  if ssh -n "$host" "systemctl is-active --quiet @NAME@" && [ -z "${WITHOUT_WAITING:-}" ]; then
    "$program" wait safe --timeout 1h
  fi

  # This fails if the name belongs to another account, which must not read the secret.
  ssh -n "$host" "getent passwd @NAME@ | grep -q :/var/lib/@NAME@: ||
    sudo useradd --system --user-group --home-dir /var/lib/@NAME@ @NAME@"
  put "$host" "$program" /usr/bin/@PROGRAM@ 755
  put "$host" "$host.toml" /etc/@NAME@/@NAME@.toml 644
  for file in authority.pem authority-key.pem monitor-token backup-token; do
    put "$host" "../secret/$file" "/etc/@NAME@/secret/$file" 640 @NAME@
  done
  if [ -n "$await_restore" ]; then
    printf '[Service]\nEnvironment=RINGWORK__CLUSTER__AWAIT_RESTORE=%s\n' "$await_restore" |
      put "$host" /dev/stdin /etc/systemd/system/@NAME@.service.d/await-restore.conf 644
  fi
  start "$host" @NAME@
done
"$program" wait safe --timeout 1h

put "$operations" "$program" /usr/bin/@PROGRAM@ 755
for file in authority.pem monitor-token backup-token; do
  case " $hosts " in
    *" $operations "*) ;;
    *) put "$operations" "../secret/$file" "/etc/@NAME@/secret/$file" 600 ;;
  esac
done
put "$operations" ../secret-s3.env /etc/@NAME@/s3.env 600 #?s3
start "$operations" @NAME@-backup

put "$operations" prometheus.yml /etc/@NAME@/prometheus.yml 644
put "$operations" alerts.yml /etc/@NAME@/alerts.yml 644
ssh -n "$operations" "[ -x /usr/bin/prometheus ] || sudo apt-get install --yes --no-install-recommends prometheus"
start "$operations" @NAME@-prometheus
