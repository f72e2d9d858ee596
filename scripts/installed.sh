#!/usr/bin/env bash
# Installs the program as the README says, but into target/installed, and runs the quick tests and a drill against it.
# The gate never compiles the profile `release`, so this shows a fault that only the users' build has.
set -euo pipefail
cd "$(dirname "$0")/.."

root="$(realpath -m "${CARGO_TARGET_DIR:-target}")/installed"
cargo install --locked --path . --root "$root" --force
program="$root/bin/ringwork"

# The quick tests that need entities start their own executable as a node, so it gets the same profile. The others start
# the program that this variable names. Cargo would overwrite the variable, so the tests run without it.
quick="$(cargo test --release --test quick --no-run --message-format=json-render-diagnostics |
  sed -n 's/.*"executable":"\([^"]*\/quick-[^"]*\)".*/\1/p')"
CARGO_BIN_EXE_ringwork="$program" "$quick"

tests/drills/kills.py "$program"
