#!/usr/bin/env bash
# Documents the workspace of the current directory with its private items, and fails on any warning. It writes the JSON
# that scripts/interface.py reads, and HTML for the crates that users name. rustdoc's lints are the same for both formats.
set -euo pipefail

if [ $# -eq 0 ]; then
  # This is how `cargo clippy -- -D warnings` calls the compiler, so the crates that it has checked are not checked again.
  RUSTC_WORKSPACE_WRAPPER="$(rustc --print sysroot)/bin/clippy-driver"
  export RUSTC_WORKSPACE_WRAPPER CLIPPY_ARGS=-D__CLIPPY_HACKERY__warnings__CLIPPY_HACKERY__

  # The gate has checked the crates with `s3` and `otel`. `interface.py --record` also documents releases that lack them.
  features=ringwork/simulation
  ! grep -q '^s3 = ' Cargo.toml || features+=,ringwork/s3
  ! grep -q '^otel = ' Cargo.toml || features+=,ringwork/otel

  # The cfg keeps cargo from taking the result of a plain `cargo doc` for this one.
  RUSTDOC="$(realpath "$0")" RUSTDOCFLAGS="-D warnings --cfg with_json" \
    exec cargo doc --locked --workspace --lib --features "$features" --no-deps --document-private-items --keep-going
fi

# Here cargo calls this script in place of rustdoc. JSON output is unstable. Build scripts would run again if they saw
# RUSTC_BOOTSTRAP, so only rustdoc gets it.
RUSTC_BOOTSTRAP=1 rustdoc "$@" -Z unstable-options --output-format json --document-hidden-items
case "$CARGO_CRATE_NAME" in
  ringwork | ringwork_entity) rustdoc "$@" ;;
esac
