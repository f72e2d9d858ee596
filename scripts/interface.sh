#!/usr/bin/env bash
# Compares the public interface of the crates with that of the first release, with cargo-semver-checks. Fails if it
# finds other differences than those in tests/released/differences.txt.
set -euo pipefail
cd "$(dirname "$0")/.."

version=0.51.0
tools="$PWD/target/tools"
if [ "$("$tools/bin/cargo-semver-checks" --version 2>/dev/null)" != "cargo-semver-checks $version" ]; then
  cargo install cargo-semver-checks --version "$version" --locked --debug --root "$tools"
fi

commit=53a7b6e
work="$PWD/target/interface"
if [ ! -e "$work/$commit/Cargo.toml" ]; then
  mkdir -p "$work/$commit"
  git archive "$commit" | tar -x -C "$work/$commit"
fi

# Describes the crates of a tree as JSON, with the dependencies of its lock file. Left to itself, the tool would resolve
# and compile them anew for each crate.
describe() (
  cd "$1"
  RUSTC_BOOTSTRAP=1 CARGO_TARGET_DIR="$2" \
    RUSTDOCFLAGS="-Z unstable-options --output-format json --document-private-items --document-hidden-items --cap-lints allow" \
    cargo doc --locked --workspace --lib --no-deps --quiet
)
describe "$work/$commit" "$work/$commit/target"
describe . "$work/now"

# One line for each difference: the crate, the check, the item.
for before in "$work/$commit"/target/doc/*.json; do
  crate="$(basename "$before" .json)"
  # The tool also fails if it finds differences, but then it has written a summary.
  "$tools/bin/cargo-semver-checks" semver-checks --color never --release-type minor \
    --baseline-rustdoc "$before" --current-rustdoc "$work/now/doc/$crate.json" >"$work/$crate.log" 2>&1 ||
    grep -q Summary "$work/$crate.log" || { cat "$work/$crate.log" >&2; exit 2; }
  awk -v crate="$crate" '
    /^--- failure/ { check = $3 }
    /^  [^ ]/ { sub(/^ +/, ""); sub(/,? (previously )?in (file )?[a-z\/]*src\/.*/, ""); print crate, check, $0 }
  ' "$work/$crate.log"
done | sort -u >"$work/differences.txt"
grep -v -e '^#' -e '^$' tests/released/differences.txt | sort | diff - "$work/differences.txt"
echo "no other differences than the known ones"

# The example, tests and benchmarks of the release are programs that were written against it. They must compile,
# unchanged, with today's crates.
programs="$work/programs"
rm -rf "$programs"
mkdir -p "$programs"
git archive "$commit" | tar -x -C "$programs"
cp Cargo.lock "$programs"
mv "$programs"/actors/runtime/tests/* "$programs/tests"
mv "$programs"/actors/*/benches/*.rs "$programs/examples"
rm "$programs/src/lib.rs"
# A known difference: this test matches all variants of `settings::Kind`.
rm "$programs/tests/settings.rs"
sed -i -e '/^\(default-\)\?members = /d' -e '/^\[lib\]/,/^$/d' -e 's|path = "actors/|path = "../../../actors/|' \
  -e '/^\[package\]/,/^$/s/^name = .*/name = "programs"/' \
  -e 's|^\[dependencies\]|&\nringwork = { path = "../../.." }|' "$programs/Cargo.toml"
cargo check --manifest-path "$programs/Cargo.toml" --target-dir target --all-targets --keep-going \
  --message-format short 2>"$work/programs.log" || { grep error "$work/programs.log" >&2; exit 1; }
echo "the programs of $commit compile"
