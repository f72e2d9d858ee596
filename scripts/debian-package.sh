#!/usr/bin/env bash
# Builds a Debian package in target/debian, with the systemd unit, man pages and completions. Needs dpkg-dev.
#
#   scripts/debian-package.sh [PROGRAM]     without PROGRAM it builds one with scripts/pgo-build.sh
set -euo pipefail
program="${1:+$(realpath "$1")}"
cd "$(dirname "$0")/.."
umask 022

target="${CARGO_TARGET_DIR:-$PWD/target}"
if [ -z "$program" ]; then
  scripts/pgo-build.sh
  program="$target/pgo/ringwork"
fi
version="$("$program" --version | cut -d ' ' -f 2)"
maintainer="${DEBFULLNAME:-The ringwork developers} <${DEBEMAIL:-ringwork@example.org}>"

work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
root="$work/debian/ringwork"
share="$root/usr/share"

install -D --strip "$program" "$root/usr/bin/ringwork"
install -D -m 644 config/deploy/ringwork.service "$root/lib/systemd/system/ringwork.service"
install -D -m 644 config/deploy/ringwork.toml "$root/etc/ringwork/ringwork.toml"
install -D -m 644 -t "$share/ringwork" config/monitoring/*
"$program" vendor "$share/ringwork/source" --ringwork . >/dev/null

"$program" man "$share/man/man1"
gzip -9n "$share"/man/man1/*
"$program" completions bash | install -D -m 644 /dev/stdin "$share/bash-completion/completions/ringwork"
"$program" completions zsh | install -D -m 644 /dev/stdin "$share/zsh/vendor-completions/_ringwork"
"$program" completions fish | install -D -m 644 /dev/stdin "$share/fish/vendor_completions.d/ringwork.fish"

install -D -m 644 -t "$share/doc/ringwork" docs/*.md
gzip -9n <CHANGELOG.md >"$share/doc/ringwork/NEWS.gz"
printf 'ringwork (%s) stable; urgency=medium\n\n  * See NEWS.gz.\n\n -- %s  %s\n' "$version" "$maintainer" "$(date -R)" |
  gzip -9n >"$share/doc/ringwork/changelog.gz"
printf 'Copyright 2026 The ringwork developers\n\nLicense: Apache-2.0, see /usr/share/common-licenses/Apache-2.0\n' \
  >"$share/doc/ringwork/copyright"

touch "$work/debian/control"
libraries="$(cd "$work" && dpkg-shlibdeps -O "$root/usr/bin/ringwork" 2>/dev/null | sed 's/^shlibs:Depends=//')"
install -D -t "$root/DEBIAN" config/deploy/debian/postinst config/deploy/debian/prerm
echo /etc/ringwork/ringwork.toml >"$root/DEBIAN/conffiles"
(cd "$root" && find lib usr -type f -exec md5sum {} + >DEBIAN/md5sums)
cat >"$root/DEBIAN/control" <<END
Package: ringwork
Version: $version
Architecture: $(dpkg --print-architecture)
Maintainer: $maintainer
Installed-Size: $(du -sk "$root" | cut -f 1)
Depends: adduser, ca-certificates, $libraries
Section: database
Priority: optional
Description: masterless, replicated store for chat, objects and search
 A cluster of equal nodes that replicates, repairs and rebalances its data.
 It serves the clients of Riak and of Solr.
END

mkdir -p "$target/debian"
dpkg-deb --root-owner-group --build "$root" "$target/debian"
