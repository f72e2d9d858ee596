#!/usr/bin/env bash
# Writes config/deploy from the templates in actors/cli/src/deploy.
#
#   scripts/deploy-files.sh PROGRAM            PROGRAM is a build of ringwork. It needs helm
#   scripts/deploy-files.sh PROGRAM --check    only compares. Without helm, kubernetes.yaml is left out
set -euo pipefail
program="$(realpath "${1:?name a build of ringwork}")"
kept="$(realpath "$(dirname "$0")/../config/deploy")"

work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
cd "$work"

deploy() { "$program" deploy "$@" --out config/deploy >/dev/null; }
deploy compose
deploy kubernetes --image "ringwork:$("$program" --version | cut -d ' ' -f 2)"
deploy systemd n1 n2 n3

cd config/deploy
mv systemd/ringwork.service .
rm -r systemd secret
# These belong to the Debian package, and have no template.
cp -r "$kept/debian" "$kept/ringwork.toml" .

if [ "${2:-}" = --check ] && ! command -v helm >/dev/null; then
  cp "$kept/kubernetes.yaml" .
else
  {
    echo "# The chart beside this file with its default values, for kubectl. Set the images, and see docs/production.md."
    echo "# It lacks the chart's hook: before you lower \`replicas\`, run \`ringwork cluster keep\` in a pod."
    helm template ringwork chart --no-hooks --kube-version 1.34.0
  } >kubernetes.yaml
fi

if [ "${2:-}" = --check ]; then
  diff --recursive --unified --exclude secret "$kept" .
else
  cp -r . "$kept"
fi
