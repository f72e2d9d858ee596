#!/usr/bin/env bash
# Builds an archive in target/archive with the program, its man pages, its sources, the manual and the files of config/.
#
#   scripts/archive.sh [PROGRAM]     without PROGRAM it builds one with scripts/pgo-build.sh
set -euo pipefail
program="${1:+$(realpath "$1")}"
cd "$(dirname "$0")/.."
umask 022

target="${CARGO_TARGET_DIR:-$PWD/target}"
if [ -z "$program" ]; then
  scripts/pgo-build.sh
  program="$target/pgo/ringwork"
fi
name="ringwork-$("$program" --version | cut -d ' ' -f 2)-$(uname -m)-$(uname -s | tr '[:upper:]' '[:lower:]')"

work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
install -D "$program" "$work/$name/bin/ringwork"
"$program" man "$work/$name/share/man/man1"
"$program" vendor "$work/$name/share/ringwork/source" --ringwork . >/dev/null
mkdir -p "$work/$name/share/doc/ringwork" "$target/archive"
cp -r README.md CHANGELOG.md LICENSE* docs config "$work/$name/share/doc/ringwork"

cd "$target/archive"
tar --create --gzip --owner 0 --group 0 --file "$name.tar.gz" -C "$work" "$name"
sha256sum "$name.tar.gz" | tee "$name.tar.gz.sha256"
