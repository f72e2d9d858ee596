"""Docker, and what all real orchestrators of production.py need: their programs, and namespaces of their own.

The programs are unpacked into a directory, not installed. All that runs after `isolate` has no route to other machines,
and sees private copies of /run, /var/lib, /var/log, the cgroups and the kernel settings that the engines write.
"""

import contextlib
import fcntl
import hashlib
import os
import shlex
import shutil
import signal
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

from nodes import Testbed, interrupt, require, wait_until

SYSTEM_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
MIRROR = os.environ.get("MIRROR", "http://deb.debian.org/debian")
# Debian 12's Docker is too old, and Debian 13's runc and tini need a newer C library.
DEBIAN_PACKAGES = {
    "trixie": ["docker.io", "docker-cli", "containerd", "docker-buildx", "docker-compose", "prometheus"],
    "bookworm": ["runc", "tini", "containernetworking-plugins", "conntrack", "docker-registry"],
}
CONDA_PACKAGES = [
    *(f"kubernetes-{part}=1.34" for part in ("server", "node", "client")),
    *("kubernetes-helm=4.2", "etcd=3.4", "coredns=1.8", "docker-compose=5.5.1", "garage"),
]
MACHINE_PACKAGES = "systemd,systemd-sysv,systemd-container,dbus,openssh-server,sudo,iproute2"
PLUGINS = "usr/libexec/docker/cli-plugins"
CGROUPS = Path("/sys/fs/cgroup")
# The kubelet and Docker write these, and no namespace has its own.
SHARED_SETTINGS = [
    *("vm/overcommit_memory", "vm/panic_on_oom", "kernel/panic", "kernel/panic_on_oops"),
    *("kernel/keys/root_maxkeys", "kernel/keys/root_maxbytes"),
]
# The address at which containers and machines reach the drill.
HOST = "10.77.0.1"
REGISTRY = "registry.example"
# Stands for the compiler, here and in the image `rust`. The project's source is the finished program.
CARGO = """#!/bin/sh
set -eu
case "$1" in
  run) shift 2; exec src/till "$@" ;;
  build) profile=release; [ "$2" != --profile ] || profile="$3"; install -D src/till "target/$profile/till" ;;
  *) exit 1 ;;
esac
"""


def run(*words: str | Path, directory: Path | None = None) -> str:
    done = subprocess.run(words, cwd=directory, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    require(done.returncode == 0, f"{shlex.join(map(str, words))} has failed: {done.stdout[-2000:]}{done.stderr[-2000:]}")
    return done.stdout


def succeeds(*words: str | Path) -> bool:
    return subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, check=False).returncode == 0


def write(path: Path, text: str) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(0o755 if text.startswith("#!") else 0o644)
    return path


def download(suite: str, directory: Path, words: Sequence[str], installed: Path = Path("/dev/null")) -> list[Path]:
    """Runs apt-get with a state of its own, and returns the packages that it has fetched."""
    for folder in "lists/partial", "archives/partial":
        (directory / folder).mkdir(parents=True, exist_ok=True)
    source = f"deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] {MIRROR} {suite} main\n"
    options = {
        "Dir::Etc::SourceList": write(directory / "sources.list", source),
        "Dir::Etc::SourceParts": "-",
        "Dir::State::Lists": directory / "lists",
        "Dir::State::Status": installed,
        "Dir::Cache": directory,
    }

    for command in ["update"], words:
        run("apt-get", *(f"-o{name}={value}" for name, value in options.items()), *command, directory=directory / "archives")
    return sorted((directory / "archives").glob("*.deb"))


def offer_packages(root: Path, directory: Path) -> None:
    """Gives a machine a mirror of its own, of which apt has no lists yet."""
    words = ["install", "--yes", "--download-only", "--no-install-recommends", "prometheus", "ca-certificates"]
    mirror = root / "srv/mirror"
    mirror.mkdir(parents=True, exist_ok=True)

    entries = []
    for number, package in enumerate(download("bookworm", directory, words, root / "var/lib/dpkg/status")):
        content = package.read_bytes()
        (mirror / f"{number}.deb").write_bytes(content)
        place = f"Filename: ./{number}.deb\nSize: {len(content)}\nSHA256: {hashlib.sha256(content).hexdigest()}\n"
        entries.append(run("dpkg-deb", "--field", package) + place)

    write(mirror / "Packages", "\n".join(entries))
    write(root / "etc/apt/sources.list", "deb [trusted=yes] file:/srv/mirror ./\n")
    shutil.rmtree(root / "var/lib/apt/lists")


def install(tools: Path) -> None:
    """Fetches what an earlier run has not left in `tools`."""
    for program in "debootstrap", "iptables", "ip", "ssh", "micromamba":
        require(shutil.which(program), f"{program} is not on the PATH")
    tools.mkdir(parents=True, exist_ok=True)

    with (tools / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if (tools / "complete").exists():
            return

        for suite, packages in DEBIAN_PACKAGES.items():
            for package in download(suite, tools / suite, ["download", *packages]):
                run("dpkg-deb", "--extract", package, tools / "debian")
        # Compose 5 needs a newer buildx, and conda-forge's does not know its own version.
        for package in download("forky", tools / "forky", ["download", "docker-buildx"]):
            run("dpkg-deb", "--extract", package, tools / "newer")
        run("micromamba", "create", "--yes", "--prefix", tools / "conda", "--channel", "conda-forge", *CONDA_PACKAGES)

        for root, flags in ("image", []), ("machine", [f"--include={MACHINE_PACKAGES}"]):
            shutil.rmtree(tools / root, ignore_errors=True)
            run("debootstrap", "--variant=minbase", f"--cache-dir={tools}/bookworm", *flags, "bookworm", tools / root, MIRROR)
            for path in ("var/cache/apt", "usr/share/doc", "usr/share/locale"):
                shutil.rmtree(tools / root / path)
        shutil.rmtree(tools / "image/var/lib/apt/lists")
        offer_packages(tools / "machine", tools / "mirror")
        (tools / "complete").touch()


def hierarchies() -> Iterator[tuple[str, Path]]:
    """The controllers of each hierarchy, and this process's cgroup in it."""
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        yield controllers, CGROUPS / (controllers.removeprefix("name=") or "unified") / path.lstrip("/")


def create_cgroups(name: str) -> list[Path]:
    groups = [parent / name for _, parent in hierarchies()]
    for group in groups:
        group.mkdir(exist_ok=True)
        for file in ("cpuset.cpus", "cpuset.mems") if (group / "cpuset.cpus").exists() else ():
            (group / file).write_text((group.parent / file).read_text())
    return groups


def in_cgroups(groups: Sequence[Path], *words: str | Path) -> list[str]:
    steps = [f"echo $$ > {group}/cgroup.procs" for group in groups]
    return ["sh", "-ec", "\n".join([*steps, 'exec "$@"']), "sh", *map(str, words)]


def isolate(tools: Path, directory: Path, words: Sequence[str]) -> int:
    """Runs a command in new namespaces and cgroups, and returns its exit code. All its processes end with it."""
    require((CGROUPS / "unified").exists(), "this drill needs a machine with version 1 of cgroups")
    groups = create_cgroups(directory.name)
    path = f"{directory}/bin:{tools}/debian/usr/bin:{tools}/debian/usr/sbin:{SYSTEM_PATH}:{tools}/conda/bin"
    namespaces = ["--net", "--mount", "--pid", "--uts", "--ipc", "--cgroup", "--kill-child", "--mount-proc"]
    command = in_cgroups(groups, "unshare", *namespaces, "tini-static", "--", *words)

    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, interrupt)
    process = subprocess.Popen(command, env={"PATH": path, "HOME": str(directory), "LANG": "C.UTF-8", "PYTHONDONTWRITEBYTECODE": "1"})
    try:
        return process.wait()
    finally:
        process.kill()
        process.wait()

        def are_removed() -> bool:
            for folder in (folder for group in groups for folder, _, _ in os.walk(group, topdown=False)):
                with contextlib.suppress(OSError):
                    os.rmdir(folder)
            return not any(group.exists() for group in groups)

        wait_until("the drill's cgroups are removed", are_removed, 60, 0.5)


def furnish(directory: Path) -> None:
    """The first step in the new namespaces."""
    require(os.getppid() == 1 and not run("ip", "route").strip(), "this must run in namespaces of its own")
    controllers = list(hierarchies())
    run("mount", "-t", "sysfs", "sysfs", "/sys")
    run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", CGROUPS)
    for names, path in controllers:
        path.mkdir()
        kind = ["cgroup", "-o", f"none,{names}" if "=" in names else names] if names else ["cgroup2"]
        run("mount", "-t", *kind, "cgroup", path)

    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    for covered in "var/lib", "var/log", "opt":
        (directory / covered).mkdir(parents=True)
        run("mount", "--bind", directory / covered, f"/{covered}")

    files = {f"/proc/sys/{name}": Path(f"/proc/sys/{name}").read_text() for name in SHARED_SETTINGS}
    files |= {"/etc/resolv.conf": f"nameserver {HOST}\n", "/etc/hosts": f"127.0.0.1 localhost\n{HOST} drill {REGISTRY}\n"}
    for target, text in files.items():
        run("mount", "--bind", write(directory / "covers" / Path(target).name, text), target)
    run("mount", "--make-rshared", "/")

    run("hostname", "drill")
    for command in "link set lo up", "link add drill type bridge", f"address add {HOST}/24 dev drill", "link set drill up":
        run("ip", *command.split())
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
    write(directory / "bin/cargo", CARGO)


def start_docker(testbed: Testbed, tools: Path, has_compose_5: bool, *flags: str) -> None:
    """Its images of Debian, Rust and Prometheus are made here, because no registry can be reached."""
    home = testbed.directory
    plugins = home / ".docker/cli-plugins"
    plugins.mkdir(parents=True)
    buildx_from, compose_from = (f"newer/{PLUGINS}", "conda/bin") if has_compose_5 else [f"debian/{PLUGINS}"] * 2
    (plugins / "docker-buildx").symlink_to(tools / buildx_from / "docker-buildx")
    (plugins / "docker-compose").symlink_to(tools / compose_from / "docker-compose")

    settings = write(home / "daemon.json", "{}")
    own = [f"--config-file={settings}", "--group=0", "--exec-opt=native.cgroupdriver=cgroupfs"]
    testbed.spawn(["dockerd", *own, f"--init-path={tools}/debian/usr/bin/tini-static", *flags], home / "docker.log")
    wait_until("Docker answers", lambda: succeeds("docker", "info"), 120, 0.5)
    run("sh", "-ec", f"tar -C {tools}/image -c . | docker import --change 'ENV PATH={SYSTEM_PATH}' - debian:bookworm-slim")

    context = home / "images"
    write(context / "cargo", CARGO)
    shutil.copy(tools / "debian/usr/bin/prometheus", context)
    shutil.copy("/etc/ssl/certs/ca-certificates.crt", context)
    for name, steps in {
        "rust:1.95-bookworm": ["COPY cargo /usr/bin/", "COPY ca-certificates.crt /etc/ssl/certs/"],
        "prom/prometheus:v3.5.0": [
            "COPY prometheus /bin/",
            "RUN install --directory --owner nobody /prometheus",
            "USER nobody",
            'ENTRYPOINT ["/bin/prometheus"]',
            'CMD ["--config.file=/etc/prometheus/prometheus.yml", "--storage.tsdb.path=/prometheus"]',
        ],
        "pause:1": ['ENTRYPOINT ["sh", "-c", "trap exit TERM; sleep infinity & wait"]'],
    }.items():
        write(context / "Dockerfile", "\n".join(["FROM debian:bookworm-slim", *steps]))
        run("docker", "build", "--tag", name, context)
