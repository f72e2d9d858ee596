#!/usr/bin/env bash
# Checks on Linux that ringwork compiles for macOS on Apple silicon, and that its first error on Windows says to use
# WSL. It links and runs nothing. Needs micromamba, and Python with its venv module.
set -euo pipefail
cd "$(dirname "$0")/.."

target="${CARGO_TARGET_DIR:-$PWD/target}"
tools="$target/tools/other-systems"

# rustup is not needed: conda-forge has the compiler with both standard libraries, and Zig compiles C for macOS.
[ -x "$tools/rust/bin/cargo" ] || micromamba create --quiet --yes --prefix "$tools/rust" --channel conda-forge \
  rust=1.96 rust-std-aarch64-apple-darwin=1.96 rust-std-x86_64-pc-windows-msvc=1.96
if ! "$tools/zig/bin/python" -c "import ziglang" 2>/dev/null; then
  python3 -m venv "$tools/zig"
  "$tools/zig/bin/pip" --quiet --disable-pip-version-check install ziglang==0.17.1
fi

# Zig has its own name for the target, and does not know Apple's flags for it.
cat >"$tools/cc" <<END
#!/usr/bin/env bash
kept=()
while [ \$# -gt 0 ]; do
  case "\$1" in
    -arch | -isysroot) shift ;;
    --target=* | -mmacosx-version-min=*) ;;
    *) kept+=("\$1") ;;
  esac
  shift
done
exec "$tools/zig/bin/python" -m ziglang cc -target aarch64-macos "\${kept[@]}"
END
printf '#!/bin/sh\nexec "%s" -m ziglang ar "$@"\n' "$tools/zig/bin/python" >"$tools/ar"
chmod +x "$tools/cc" "$tools/ar"

export PATH="$tools/rust/bin:$PATH" CARGO_TARGET_DIR="$target/other-systems" CARGO_INCREMENTAL=0
export CC_aarch64_apple_darwin="$tools/cc" AR_aarch64_apple_darwin="$tools/ar" ZIG_GLOBAL_CACHE_DIR="$tools/cache"
export CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_LINKER=cc

cargo check --locked --target aarch64-apple-darwin --package ringwork --package ringwork-client \
  --features ringwork/simulation,ringwork/calendar,ringwork/s3,ringwork/otel

for package in ringwork-ring ringwork-signals; do
  errors="$(cargo check --locked --target x86_64-pc-windows-msvc --package "$package" 2>&1 || true)"
  grep -m 1 '^error' <<<"$errors" | grep WSL || { echo "$errors"; exit 1; }
done
