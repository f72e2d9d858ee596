#!/usr/bin/env bash
# Builds the program of the packages and the image, with profile-guided optimization (PGO), as target/pgo/ringwork.
# It compiles a program that counts its branches, runs tests/drills/training.py on it, and compiles it again with the counts.
#
# It needs Python 3.11, and the llvm-profdata of the compiler's LLVM: `rustup component add llvm-tools`, or conda-forge's
# llvm-tools on the PATH.
set -euo pipefail
cd "$(dirname "$0")/.."

output="$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")/pgo"
host="$(rustc --print host-tuple)"
PATH="$(rustc --print sysroot)/lib/rustlib/$host/bin:$PATH"

# Another version may not read the counts, and that would show only after the first build.
llvm="$(rustc --version --verbose | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')"
if [[ "$(llvm-profdata merge --version 2>/dev/null)" != *"LLVM version $llvm."* ]]; then
  echo "llvm-profdata of LLVM $llvm is not on the PATH; 'rustup component add llvm-tools' installs it" >&2
  exit 1
fi
tests/drills/training.py --help >/dev/null

# With a named target, the flags do not apply to build scripts and macros.
build() {
  local flags
  read -ra flags <<<"${RUSTFLAGS:-}"
  CARGO_ENCODED_RUSTFLAGS="$(IFS=$'\x1f' && flags+=("$1") && echo "${flags[*]}")" \
    cargo build --profile dist --locked --features s3,otel --bin ringwork --target "$host"
}
built="$output/../$host/dist/ringwork"

rm -rf "$output"
mkdir -p "$output/counts"
build -Cprofile-generate
LLVM_PROFILE_FILE="$output/counts/%m.profraw" tests/drills/training.py "$built"
llvm-profdata merge --output "$output/training.profdata" "$output/counts"

build "-Cprofile-use=$output/training.profdata"
cp "$built" "$output/ringwork"
echo "built $output/ringwork"
