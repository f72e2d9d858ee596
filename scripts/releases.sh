#!/usr/bin/env bash
# Prints the commits of tests/released/releases.txt, oldest first.
#
#   scripts/releases.sh          all of them
#   scripts/releases.sh COUNT    the newest ones
set -euo pipefail
cd "$(dirname "$0")/.."

awk 'NF && !/^#/ { print $2 }' tests/released/releases.txt | tail -n "${1:-+1}"
