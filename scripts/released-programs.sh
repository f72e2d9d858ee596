#!/usr/bin/env bash
# The examples, tests and benchmarks of a release are programs that were written against it. This compiles them,
# unchanged, with today's crates. scripts/interface.py compares the interfaces themselves.
#
#   scripts/released-programs.sh             those of all releases
#   scripts/released-programs.sh COMMIT...   those of some
set -euo pipefail
cd "$(dirname "$0")/.."

releases="${*:-$(scripts/releases.sh)}"

for release in $releases; do
  commit="$(git rev-parse --verify "$release^{commit}" | cut -c1-7)"
  programs="$PWD/target/released/$commit"
  rm -rf "$programs"
  mkdir -p "$programs"
  git archive "$commit" | tar -x -C "$programs"
  cp Cargo.lock "$programs"
  [ ! -d "$programs/actors/runtime/tests" ] || mv "$programs"/actors/runtime/tests/* "$programs/tests"
  mv "$programs"/actors/{core,runtime}/benches/*.rs "$programs/examples"
  rm "$programs/src/lib.rs"
  # A known difference: this test matches all variants of `settings::Kind`.
  [ "$commit" != 53a7b6e ] || rm "$programs/tests/settings.rs"

  sed -i -e '/^\(default-\)\?members = /d' -e '/^\[lib\]/,/^$/d' -e 's|path = "actors/|path = "../../../actors/|' \
    -e '/^\[package\]/,/^$/s/^name = .*/name = "programs"/' \
    -e '/^ringwork/s/, version = "[^"]*"//' -e 's|^entities = \[|&"ringwork/entities", |' \
    -e 's|^\[dependencies\]|&\nringwork = { path = "../../..", features = ["heavy-tests"] }|' "$programs/Cargo.toml"
  # Since ae17ef0 the benchmarks are a package of their own.
  if [ -e "$programs/benches/Cargo.toml" ]; then
    sed -i -e 's|^\[workspace\]|&\nmembers = ["benches"]|' \
      -e 's|^ringwork = { path = "\."|ringwork = { path = "../../.."|' "$programs/Cargo.toml"
    sed -i 's/^name = "ringwork-benches"/name = "programs-benches"/' "$programs/benches/Cargo.toml"
  fi
  # Since 8d0a28a1 the programs with entities are, too.
  if [ -e "$programs/tests/entities/Cargo.toml" ]; then
    sed -i 's|^members = \["benches"|&, "tests/entities"|' "$programs/Cargo.toml"
    sed -i 's|path = "../../actors/|path = "../../../../../actors/|' "$programs/tests/entities/Cargo.toml"
  fi

  # With today's profiles and the same features, all releases share one check of the crates and their dependencies.
  sed -i '/^\[profile\./,/^$/d' "$programs/Cargo.toml"
  sed -n '/^\[profile\.dev/,/^$/p' Cargo.toml >>"$programs/Cargo.toml"
  # Today's helpers for tests enable the features that the dependencies have in this workspace.
  sed -i "s|^\[dependencies\]|&\ntodays-support = { package = \"ringwork-test-support\", path = \"$PWD/tests/support\" }|" \
    "$programs/Cargo.toml"

  # Since 03e81296 cargo leaves out most tests without this feature. The line `ringwork = ` above enables what it needs
  # for all releases, so that they still share their check.
  features=ringwork-core/disk-mutants
  ! grep -q '^heavy-tests = ' "$programs/Cargo.toml" || features+=,heavy-tests

  cargo check --manifest-path "$programs/Cargo.toml" --target-dir "${CARGO_TARGET_DIR:-target}" --workspace \
    --features "$features" --all-targets --keep-going --message-format short 2>"$programs.log" ||
    { grep error "$programs.log" >&2; exit 1; }
  echo "the programs of $commit compile"
done
