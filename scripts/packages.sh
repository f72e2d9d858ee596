#!/usr/bin/env bash
# Builds the program, and a project with entities, from the unpacked results of `cargo package`. A file that a package
# leaves out is noticed here, and not by the first user of a release.
#
#   scripts/packages.sh PROGRAM            PROGRAM is a build of this tree; it creates the project
#   scripts/packages.sh PROGRAM --check    compiles without generating code, which reads the same files
set -euo pipefail
program="$(realpath "${1:?name a build of ringwork}")"
cd "$(dirname "$0")/.."

target="$(realpath "${CARGO_TARGET_DIR:-target}")"
unpacked="$target/packages"
rm -rf "$unpacked" "$target/package"
mkdir -p "$unpacked"

packages=(--package ringwork)
for directory in actors/*/; do
  packages+=(--package "ringwork-$(basename "$directory")")
done
cargo package --quiet --no-verify --allow-dirty --exclude-lockfile "${packages[@]}"

# They are laid out as in a checkout, where `ringwork new` looks for them.
{
  printf '[workspace]\nresolver = "3"\nmembers = ["ringwork", "packaged"]\n\n'
  # The dependencies keep their settings, so they are not compiled again.
  sed -n '/^\[profile\./,/^$/p' Cargo.toml
  echo '[patch.crates-io]'
} >"$unpacked/Cargo.toml"
for archive in "$target"/package/*.crate; do
  name="$(basename "${archive%-*}")"
  directory="ringwork/actors/${name#ringwork-}"
  [ "$name" != ringwork ] || directory=ringwork

  mkdir -p "$unpacked/$directory"
  tar --extract --touch --strip-components=1 --file "$archive" --directory "$unpacked/$directory"
  [ "$name" = ringwork ] || echo "$name = { path = \"$directory\" }" >>"$unpacked/Cargo.toml"
done
cp Cargo.lock "$unpacked"
cp Cargo.lock "$unpacked/ringwork"

cd "$unpacked"
"$program" new packaged --entity --link --ringwork ringwork >/dev/null
sed -i '/^\[profile/,$d' packaged/Cargo.toml
printf '[features]\nsimulation = ["ringwork/simulation"]\n' >>packaged/Cargo.toml
if [ "${2:-}" = --check ]; then
  # With the simulator, the dependencies have the features that they have in the workspace.
  cargo check --quiet --target-dir "$target" --package ringwork --package packaged --bins --features packaged/simulation
  echo "the packages compile"
  exit
fi
cargo build --quiet --target-dir "$target" --package ringwork --package packaged --bins

# The packaged program must have the same templates.
mkdir again
(cd again && "$target/debug/ringwork" new packaged --entity --link --ringwork ../ringwork >/dev/null)
diff --recursive packaged/src again/packaged/src
"$target/debug/packaged" --help >/dev/null
echo "the packages build: $("$target/debug/ringwork" --version)"
