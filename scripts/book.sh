#!/usr/bin/env bash
# Builds the manual as a book with search, in target/book. It fails on a warning, on a page that docs/SUMMARY.md lacks,
# and on a dead link or anchor.
#
#   scripts/book.sh              needs mdbook in target/tools or on the PATH
#   scripts/book.sh --install    only installs mdbook into target/tools
set -euo pipefail
cd "$(dirname "$0")/.."

version=0.5.2
target="$(realpath -m "${CARGO_TARGET_DIR:-target}")"
tool="$target/tools/mdbook"

if [ "${1:-}" = --install ]; then
  [ "$("$tool/bin/mdbook" --version 2>/dev/null)" != "mdbook v$version" ] || exit 0
  # conda-forge has it ready. Without micromamba it is compiled, which takes a few minutes.
  micromamba create --quiet --yes --prefix "$tool" --channel conda-forge "mdbook=$version" ||
    cargo install mdbook --version "$version" --locked --debug --root "$tool"
  exit
fi

PATH="$tool/bin:$PATH"
command -v mdbook >/dev/null || { echo "mdbook is missing: run scripts/book.sh --install" >&2; exit 1; }

work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
cp book.toml "$work"
scripts/book.py collect "$work/src"

# mdbook succeeds in spite of warnings, so any output counts as a failure.
if ! MDBOOK_LOG=warn mdbook build "$work" --dest-dir "$target/book" >"$work/log" 2>&1 || [ -s "$work/log" ]; then
  cat "$work/log" >&2
  exit 1
fi

scripts/book.py check "$target/book"
echo "the book begins at $target/book/index.html"
