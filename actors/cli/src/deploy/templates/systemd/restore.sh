#!/bin/sh
# Restores the archive into the cluster. The arguments are further options of '@PROGRAM@ restore', such as --at.
# It runs on the machine of the backup service, which gets the operator's key only for that time.
# shellcheck disable=SC2029 # the arguments of ssh are meant to be expanded here
set -eu
cd "$(dirname "$0")"

options=
for option in "$@"; do options="$options '$(printf %s "$option" | sed "s/'/'\\\\''/g")'"; done

archive=/var/lib/@NAME@-backup/archive #?!s3
archive=@BUCKET@ #?s3
# The keys of the bucket must not be arguments, which all users of the machine can see. #?s3
with_keys= #?!s3
with_keys="sh -ac '. /etc/@NAME@/s3.env && exec \"\$@\"' sh" #?s3

tar -C ../secret -cf - authority.pem authority-key.pem | ssh "@OPERATIONS@" "
  secret=\$(mktemp -d -p /dev/shm) && trap 'rm -r \$secret' EXIT && trap exit HUP INT TERM && tar -C \$secret -xf - &&
  sudo $with_keys env RINGWORK_CERTIFICATES=\$secret /usr/bin/@PROGRAM@ restore $archive --node '@FIRST_URL@' $options"
