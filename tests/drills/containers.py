"""Containers without a container engine: images are directories, and each container has its own mounts and address.

It needs root, `debootstrap`, `ip`, `unshare` and `setpriv`. The caller runs in namespaces of its own, so nothing here
changes the machine's network or mounts, and no container can reach another machine.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from nodes import Failure, require

SUBNET = "10.77.0"
HOST_NUMBERS = iter(range(10, 250))
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
HOSTS_BYTES = 4096
INSIDE = "RINGWORK_DRILL_IS_ISOLATED"


def run(*words: str | Path) -> str:
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    require(done.returncode == 0, f"{shlex.join(map(str, words))} has failed: {done.stdout[-2000:]}{done.stderr[-2000:]}")
    return done.stdout


def bootstrap(root: Path) -> None:
    """Stands for debian:bookworm-slim. It is kept for later runs. MIRROR names another Debian mirror."""
    if not (root / "etc/debian_version").exists() or (root / "debootstrap").exists():
        run("debootstrap", "--variant=minbase", "bookworm", root, *os.environ.get("MIRROR", "").split())


def isolate() -> None:
    """Runs this program again in new namespaces. All processes in them end with it."""
    if INSIDE not in os.environ:
        words = ["unshare", "--net", "--mount", "--pid", "--kill-child", "--mount-proc", sys.executable, *sys.argv]
        os.execvpe(words[0], words, {**os.environ, INSIDE: "yes"})

    Path("/run/netns").mkdir(exist_ok=True)
    run("mount", "-t", "tmpfs", "tmpfs", "/run/netns")
    for command in ("link set lo up", "link add pods type bridge", f"address add {SUBNET}.1/24 dev pods", "link set pods up"):
        run("ip", *command.split())


@dataclass
class Image:
    root: Path
    user: str = "0"
    variables: dict[str, str] = field(default_factory=lambda: {"PATH": PATH})
    entrypoint: list[str] = field(default_factory=list)
    command: list[str] = field(default_factory=list)
    health_check: list[str] = field(default_factory=list)


def layer_over(base: Path, directory: Path) -> Path:
    upper, work, root = (directory / name for name in ("upper", "work", "root"))
    for part in (upper, work, root):
        part.mkdir(parents=True)
    run("mount", "-t", "overlay", "overlay", "-o", f"lowerdir={base},upperdir={upper},workdir={work}", root)

    (root / "etc/nsswitch.conf").write_text("passwd: files\ngroup: files\nhosts: files\n")
    (root / "etc/hosts").touch()
    return root


def build_image(dockerfile: Path, program: Path, base: Path, directory: Path) -> Image:
    """Carries out the last stage of a Dockerfile. This machine stands for the first one, which has built `program`."""
    lines = [line for line in dockerfile.read_text().splitlines() if not line.startswith("#")]
    stage = re.split(r"^FROM .*", "\n".join(lines).replace("\\\n", " "), flags=re.MULTILINE)[-1]
    image = Image(layer_over(base, directory))

    for instruction, _, rest in (line.partition(" ") for line in stage.splitlines() if line.strip()):
        match instruction:
            case "RUN":
                run("chroot", image.root, "/usr/bin/env", f"PATH={PATH}", "sh", "-c", rest)
            case "COPY":
                _, source, target = rest.split()
                destination = image.root / target.lstrip("/")
                (destination if target.endswith("/") else destination.parent).mkdir(parents=True, exist_ok=True)
                shutil.copy(source if source.startswith("/etc/") else program, destination)
            case "ENV":
                image.variables.update(pair.partition("=")[::2] for pair in rest.split())
            case "USER":
                image.user = rest
            case "ENTRYPOINT":
                image.entrypoint = json.loads(rest)
            case "CMD":
                image.command = json.loads(rest)
            case "HEALTHCHECK":
                image.health_check = json.loads(rest.partition(" CMD ")[2])
            case "VOLUME" | "EXPOSE":
                pass
            case _:
                raise Failure(f"the drill does not know the instruction {instruction}")
    return image


def prometheus_image(base: Path, directory: Path) -> Image:
    """Stands for prom/prometheus, with the program of this machine."""
    root = layer_over(base, directory)
    shutil.copy(shutil.which("prometheus") or "prometheus", root / "usr/bin")
    (root / "prometheus").mkdir()
    os.chown(root / "prometheus", 65534, 65534)

    command = ["--config.file=/etc/prometheus/prometheus.yml", "--storage.tsdb.path=/prometheus"]
    return Image(root, "65534", entrypoint=["prometheus"], command=command)


class Network:
    """Gives out addresses, each only once, and resolves names for all containers."""

    def __init__(self, directory: Path) -> None:
        self.hosts_file = directory / "hosts"
        self.hosts_file.touch(mode=0o644)
        self.set_names([])

    def set_names(self, names: Sequence[tuple[str, str]]) -> None:
        """Takes pairs of an address and a name. The file keeps its length, so no reader finds it empty."""
        text = "".join(f"{address} {name}\n" for address, name in [("127.0.0.1", "localhost"), *names])
        with self.hosts_file.open("r+") as file:
            file.write(text.ljust(HOSTS_BYTES, "\n"))

    def attach(self) -> str:
        """Returns a new address, which is also the name of its namespace."""
        number = next(HOST_NUMBERS)
        address = f"{SUBNET}.{number}"
        for command in (
            f"netns add {address}",
            f"link add to{number} master pods up type veth peer name eth0 netns {address}",
            f"-n {address} address add {address}/24 dev eth0",
            f"-n {address} link set eth0 up",
            f"-n {address} link set lo up",
        ):
            run("ip", *command.split())
        return address

    def detach(self, address: str) -> None:
        run("ip", "link", "delete", "to" + address.rpartition(".")[2])


@dataclass
class Container:
    """Its root is read-only. `mounts` has the source and whether it is writable for each path."""

    image: Image
    network: Network
    address: str
    user: str
    variables: Mapping[str, str]
    mounts: Mapping[str, tuple[Path, bool]]
    log: Path
    process: subprocess.Popen[bytes] | None = None

    def __post_init__(self) -> None:
        self.root = layer_over(self.image.root, self.log.with_name(self.address))

    def words(self, command: Sequence[str]) -> list[str]:
        root = self.root
        mounts = {**self.mounts, "/etc/hosts": (self.network.hosts_file, False)}
        script = [f"mount --bind -o ro {root} {root}", f"mount --rbind /proc {root}/proc", f"mount --rbind /dev {root}/dev"]

        for path, (source, is_writable) in mounts.items():
            target = root / path.lstrip("/")
            (target if source.is_dir() else target.parent).mkdir(parents=True, exist_ok=True)
            if not target.exists():
                target.touch()
            script.append(f"mount --bind -o {'rw' if is_writable else 'ro'} {source} {target}")

        variables = [f"{name}={value}" for name, value in {**self.image.variables, **self.variables}.items()]
        as_user = ["setpriv", f"--reuid={self.user}", f"--regid={self.user}", "--clear-groups", "--no-new-privs"]
        script.append("exec " + shlex.join(["chroot", str(root), *as_user, "env", "-i", *variables, *command]))
        return ["nsenter", f"--net=/run/netns/{self.address}", "unshare", "--mount", "sh", "-ec", "\n".join(script)]

    def start(self, command: Sequence[str]) -> None:
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(self.words(command), stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def execute(self, *command: str) -> tuple[int, str]:
        done = subprocess.run(self.words(command), stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
        return done.returncode, done.stdout + done.stderr

    def must(self, *command: str) -> str:
        code, text = self.execute(*command)
        require(code == 0, f"{shlex.join(command)} has failed: {text}")
        return text

    def exit_code(self) -> int | None:
        return self.process.poll() if self.process else None

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()
