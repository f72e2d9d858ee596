#!/usr/bin/env python3
"""Checks the files of `deploy` without an orchestrator.

    tests/drills/deploy_files.py PROGRAM [image] [chart]

image   the build command of the Dockerfile compiles the checkout that it is given, whatever the cache holds. Needs cargo
chart   with any values that the chart accepts, data and backups outlive their pods, and nothing is exposed. Needs helm
"""

import argparse
import os
import re
import subprocess
import tempfile
from pathlib import Path

from nodes import require

MANIFEST = """
[package]
name = "{name}"
edition = "2024"

[dependencies]
library = {{ path = "vendor/library" }}

[workspace]
exclude = ["vendor"]
"""
# The real script takes an hour. Like that, this one leaves it to cargo what to compile again.
PGO_BUILD = """#!/bin/sh
cargo build --locked && install -D target/debug/ringwork target/pgo/ringwork
"""
LONG_AGO_SECONDS = 1_000_000_000


def write_checkout(source: Path, name: str, release: str) -> None:
    """As Docker's COPY does, this leaves the files with the times that they had in the checkout."""
    files = {
        "Cargo.toml": MANIFEST.format(name=name),
        "scripts/pgo-build.sh": PGO_BUILD,
        "src/main.rs": f'fn main() {{ print!("{release} {{}}", library::RELEASE) }}',
        "vendor/library/Cargo.toml": '[package]\nname = "library"\nedition = "2024"\n',
        "vendor/library/src/lib.rs": f'pub const RELEASE: &str = "{release}";',
    }
    for path, text in files.items():
        (source / path).parent.mkdir(parents=True, exist_ok=True)
        (source / path).write_text(text)
        os.utime(source / path, (LONG_AGO_SECONDS, LONG_AGO_SECONDS))
    (source / "scripts/pgo-build.sh").chmod(0o755)


def image(deploy: Path, name: str) -> None:
    dockerfile = (deploy / "Dockerfile").read_text().replace("\\\n", " ")
    [step] = re.findall(r"^RUN (--mount.*)", dockerfile, re.MULTILINE)
    command = re.sub(r"--mount=\S+", "", step).replace(f" /{name}", f" ../{name}")

    source = deploy.parent / "source"
    environment = {key: value for key, value in os.environ.items() if key != "CARGO_TARGET_DIR"}
    for release in "newer", "hotfix":
        write_checkout(source, name, release)
        subprocess.run(f"cargo generate-lockfile --offline && {command}", shell=True, cwd=source, env=environment, check=True)

        printed = subprocess.check_output([deploy.parent / name], text=True)
        require(printed == f"{release} {release}", f"the image of {release} has the code of: {printed}")

    require(all("sharing=locked" in mount for mount in re.findall(r"--mount=\S+", step)), "two builds can use a cache at once")
    print("each checkout gets its own code")


def chart(deploy: Path, name: str) -> None:
    def render(*values: str, release: str = "test") -> subprocess.CompletedProcess[str]:
        flags = [f"--set={value}" for value in values]
        command = ["helm", "template", release, str(deploy / "chart"), "--kube-version=1.34.0", *flags]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    volume = f"/var/lib/{name}"
    parts_of_claim = ["\nkind: PersistentVolumeClaim", "claimName: test-backup", f"{{name: backup, mountPath: {volume}}}"]
    for target, has_claim in {"": True, volume: True, f"{volume}/own/": True, "s3://b/p": False, "S3://b/p": False}.items():
        rendered = render(f"backup.target={target}")
        require(not rendered.returncode, f"the target {target!r} is refused: {rendered.stderr}")
        require(all((part in rendered.stdout) == has_claim for part in parts_of_claim), f"wrong volumes for {target!r}")

    for path in "/tmp/files", "/files", "files", f"{volume}-2", f"{volume}/../files", "s3:/bucket":
        for values in (
            [f"backup.target={path}"],
            [rf"settings.node\.data_dir={path}"],
            ["env[0].name=RINGWORK__NODE__DATA_DIR", f"env[0].value={path}"],
        ):
            require("would be lost with the pod" in render(*values).stderr, f"the chart accepts {values}")

    for values in [rf"settings.node\.data_dir={volume}/own"], ["backup.enabled=false", "backup.target=/files"]:
        require(not render(*values).returncode, f"the chart refuses {values}")
    print("data and backups are on a claim or in a bucket")

    def kinds_with(text: str, *values: str) -> list[str]:
        rendered = render(*values)
        require(not rendered.returncode, f"the chart refuses {values}: {rendered.stderr}")
        return sorted(re.findall(r"^kind: (\w+)", it, re.MULTILINE)[0] for it in rendered.stdout.split("\n---") if text in it)

    require("stopDelaySeconds" in render(r"settings.http\.drain_delay=30s").stderr, "a variable is set twice")
    require(kinds_with('"--drop-module=search"', "dropModules={search}") == ["StatefulSet"], "no module can be removed")
    for release in "1shop", "my.shop", "a" * 53:
        require("the name of the release" in render(release=release).stderr, f"the chart accepts the name {release}")

    ingress = "ingress.host=shop.example"
    require("ingress.tlsSecret" in render(ingress).stderr, "an ingress without TLS is accepted")
    require(kinds_with("shop.example", ingress, "ingress.tlsSecret=tls") == ["Ingress", "StatefulSet"], "the name is not served")

    role = ["restore.enabled=true", "backup.target=s3://b/p", "backup.serviceAccountAnnotations.role=archive"]
    require(kinds_with('serviceAccountName: "test-backup"', *role) == ["Deployment", "Job"], "the wrong pods have the role")
    require(kinds_with('"role":"archive"', *role) == ["ServiceAccount"], "the account has no role")
    print("the ingress has TLS, and only the backup and the restore have the role for S3")


def main() -> None:
    parts = {"image": image, "chart": chart}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path)
    parser.add_argument("parts", nargs="*", default=list(parts))
    arguments = parser.parse_args()
    if not set(arguments.parts) <= set(parts):
        parser.error(f"the parts are {' and '.join(parts)}")

    program = arguments.program.resolve()
    name = subprocess.check_output([program, "--version"], text=True).split()[0]
    with tempfile.TemporaryDirectory(prefix="deploy-files-") as directory:
        subprocess.run([program, "deploy", "kubernetes", "--image=test:1"], cwd=directory, stdout=subprocess.DEVNULL, check=True)
        for part in arguments.parts:
            parts[part](Path(directory) / "deploy", name)


if __name__ == "__main__":
    main()
