#!/usr/bin/env python3
"""Types the commands of docs/production.md into real Docker, Kubernetes and systemd, under load on entities and chat.

    cargo build --release --features s3,entities --example till
    tests/drills/production.py target/release/examples/till [compose-2] [compose-5] [kubernetes] [systemd]

Each part installs a cluster, releases other code, releases broken code and goes back, releases while a node is down,
grows, shrinks, loses all volumes and restores them, moves the archive to S3, and restores from there. No planned step may
fail a call, and no acknowledged write may be lost.

It needs root, version 1 of cgroups, debootstrap, iptables, ip, ssh and micromamba. The first run fetches the engines.
"""

import argparse
import contextlib
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import engines
import kubelet
from engines import HOST, run, succeeds
from machines import Machines
from nodes import Failure, Testbed, require, wait_until
from production_load import Load
from s3_server import Server

PAGE = Path(__file__).resolve().parents[2] / "docs/production.md"
STEP_SECONDS = 900
BROKEN = 99
# So long a release is watched while it must not stop another node.
HELD_SECONDS = 45
REPLACED_POD_SECONDS = 15
REPLACED_PODS = 10


class Drill:
    """The steps that all orchestrators share. `section` is their heading on the page."""

    section: str
    # The name in the nodes' certificates under which the clients reach them.
    host_name = "localhost"

    def __init__(self, testbed: Testbed) -> None:
        self.testbed = testbed
        self.page = PAGE.read_text().split(f"\n## {self.section}\n")[1].split("\n## ")[0].replace("shop", "till")
        self.release = 1
        self.set_source(1)

    def set_source(self, release: int) -> None:
        program = Path(self.testbed.program).read_bytes()
        require(program.count(b"till-release=01") == 1, "the program is not the example till")
        Path("src").mkdir(exist_ok=True)
        Path("src/till").unlink(missing_ok=True)
        Path("src/till").write_bytes(program.replace(b"till-release=01", b"till-release=%02d" % release))
        Path("src/till").chmod(0o755)

    def commands(self, task: str) -> list[str]:
        """Those of the first block after the task's name in bold. The tag of the image follows the release."""
        found = re.search(rf"\*\*{task}\.?\*\*.*?```console\n(.*?)```", self.page, re.DOTALL)
        require(found, f"the page does not say how to: {task}")
        lines = found[1].splitlines() if found else []
        return [line.removeprefix("$ ").replace("/till:2", f"/till:{self.release}") for line in lines if line.startswith("$ ")]

    def launch(self, command: str) -> subprocess.Popen[Any]:
        log = self.testbed.directory / "shell.log"
        with log.open("a") as file:
            print(f"{time.strftime('%X')} $ {command}", file=file)
        return self.testbed.spawn(["bash", "-ec", command], log, stdin=subprocess.DEVNULL)

    def output(self) -> str:
        """What the last command has printed."""
        return re.split(r"\n\d\d:\d\d:\d\d \$ ", (self.testbed.directory / "shell.log").read_text(errors="replace"))[-1]

    def attempt(self, command: str) -> bool:
        if command.startswith("export "):
            self.testbed.environment.update(word.partition("=")[::2] for word in shlex.split(command)[1:])
            return True
        return self.launch(command).wait(STEP_SECONDS) == 0

    def type(self, *commands: str) -> None:
        for command in commands:
            require(self.attempt(command), f"this has failed: {self.output()[-3000:]}")

    def do(self, task: str) -> None:
        self.type(*self.commands(task))

    def fail_to(self, task: str, reason: str) -> None:
        *first, last = self.commands(task)
        self.type(*first)
        require(not self.attempt(last) and reason in self.output(), f"this should fail with {reason!r}: {self.output()[-3000:]}")

    def at_node(self) -> list[str]:
        """The words that run the program as the operator."""
        raise NotImplementedError

    def at_service(self) -> list[str]:
        """The same, with the nodes that the backup service asks."""
        raise NotImplementedError

    def addresses(self) -> list[str]:
        """What the load balancer knows."""
        raise NotImplementedError

    def releases(self) -> set[int]:
        """Those of the nodes and of the backup service."""
        raise NotImplementedError

    def release_broken_code(self) -> None:
        good, self.release = self.release, BROKEN
        self.set_source(BROKEN)
        self.fail_to("Release", "this release is broken")

        self.release = good
        self.set_source(good)
        self.do("Release")

    def release_with_a_node_down(self) -> None:
        raise NotImplementedError

    def shrink_again(self) -> None:
        self.do("Shrink")

    def own_steps(self) -> None:
        raise NotImplementedError

    def lose_backup_volume(self) -> None:
        raise NotImplementedError

    def lose_nodes(self) -> None:
        """Unless this does something, the page's first commands destroy them."""

    def restore_with_a_detour(self) -> None:
        """An attempt that comes before the right one must not open the empty cluster, or hide that it is closed."""
        *first, last = self.commands("Restore")
        self.type(*first)
        self.do("Release")
        require("the cluster waits for its restore" in self.output(), f"the release has not warned: {self.output()}")
        self.type(last)

    def ask(self, *words: str) -> Any:
        return json.loads(run(*self.at_node(), *words, "--json"))

    def change_code(self) -> None:
        self.release += 1
        self.set_source(self.release)

    def check(self) -> None:
        *first, doctor = self.commands("Check")
        self.type(*first)
        with contextlib.suppress(Failure):
            wait_until("a minute has passed", lambda: self.attempt(doctor), 60, 5)
        self.type(doctor)

    @contextlib.contextmanager
    def step(self, what: str, members: int = 3) -> Iterator[None]:
        """When the page's commands have returned, their work must be done."""
        begun = time.monotonic()
        yield
        seconds = time.monotonic() - begun

        status = self.ask("cluster", "status")
        states = [member["status"] for member in status["members"]]
        require(states == ["valid"] * members and not status["staged"], f"{what}: the cluster is {status}")
        require(self.releases() == {self.release}, f"{what}: the releases {self.releases()} run")

        calls, failures = self.load.take_results()
        require(not failures, f"{what}: {len(failures)} of {calls} calls have failed, such as {failures[:8]}")
        writes = self.load.check_writes()
        print(f"{self.section}, {what}: {seconds:.0f} s; none of {calls} calls failed; all {writes} writes are there", flush=True)

    def restore(self, what: str, *actions: Callable[[], None]) -> None:
        # The archive is asynchronous, so only what it has can come back.
        self.load.pause()
        for _ in range(3):
            run(*self.at_service(), "wait", "archived", "--timeout=10m")

        self.lose_nodes()
        with self.step(what):
            for action in actions:
                action()
            self.load.resume()
            self.check()

    def run(self) -> None:
        self.do("Install")
        token = self.ask("user", "add", "client", "--role", "writer", "--token")["token"]
        self.load = Load(self.addresses, self.host_name, Path("deploy/secret/authority.pem"), token)
        with self.step("install"):
            self.check()

        with self.step("a release with other code"):
            self.change_code()
            self.do("Release")
        with self.step("a broken release and its rollback"):
            self.release_broken_code()
        self.release_with_a_node_down()

        with self.step("growth", 5):
            self.do("Grow")
        with self.step("a shrink"):
            self.do("Shrink")
        with self.step("growth on the volumes of nodes that have left", 5):
            self.do("Grow")
        with self.step("a second shrink"):
            self.shrink_again()
        self.own_steps()
        self.restore("the loss of all nodes' volumes, and the restore", lambda: self.do("Restore"))

        Server(self.testbed, "garage", f"{HOST}:3900")
        with self.step("the archive moves to S3"):
            self.do("Move the archive")
            self.check()
        self.restore("the loss of all volumes, and the restore from S3", self.lose_backup_volume, self.restore_with_a_detour)


def release_in(*words: str) -> int:
    """Runs a shell there, and reads the program's release."""
    found = run(*words, "sh", "-c", "grep -aho 'till-release=[0-9][0-9]' /usr/local/bin/till")
    return int(found.split("=")[-1])


class Compose(Drill):
    section = "Docker Compose"
    compose = ("docker", "compose", "-f", "deploy/compose.yaml")

    def __init__(self, testbed: Testbed, tools: Path, has_compose_5: bool) -> None:
        engines.start_docker(testbed, tools, has_compose_5)
        super().__init__(testbed)

    def at_node(self) -> list[str]:
        return [*self.compose, "exec", "-T", "n2", "till"]

    def at_service(self) -> list[str]:
        return [*self.compose, "exec", "-T", "backup", "till"]

    def addresses(self) -> list[str]:
        return [f"127.0.0.1:{port}" for port in range(8098, 8148, 10)]

    def releases(self) -> set[int]:
        services = set(run(*self.compose, "ps", "--all", "--services").split()) - {"prometheus"}
        return {release_in(*self.compose, "exec", "-T", service) for service in services}

    def release_with_a_node_down(self) -> None:
        with self.load.crash():
            run(*self.compose, "kill", "n3")
        with self.step("a release while a node is down"):
            self.change_code()
            self.do("Release")

    def own_steps(self) -> None:
        with self.step("a mistyped setting"):
            file = Path("deploy/compose.yaml")
            text = file.read_text()
            file.write_text(text.replace("DRAIN_DELAY", "DRAIN_DELY"))
            self.fail_to("Release", "No node was stopped")
            file.write_text(text)

        with self.step("a broken release without waiting"):
            self.type("export WITHOUT_WAITING=yes")
            self.release_broken_code()
            self.type("export WITHOUT_WAITING=")

        with self.step("a second secret"):
            run("src/till", "deploy", "compose", "--out", "second")
            run("docker", "build", "--file=second/Dockerfile", "--target=build", "--tag=sources", ".")
            found = run("docker", "run", "--rm", "sources", "find", "/source", "-name", "*-key.pem", "-o", "-name", "*-token")
            require(not found, f"the build has the secrets {found}")

            own = Path("deploy/secret").rename("deploy/own-secret")
            Path("second/secret").rename("deploy/secret")
            self.fail_to("Release", "The nodes have another secret")
            shutil.rmtree("deploy/secret")
            own.rename("deploy/secret")

    def lose_backup_volume(self) -> None:
        run(*self.compose, "rm", "--stop", "--force", "backup")
        run("docker", "volume", "rm", "till_backup")


class Kubernetes(Drill):
    section = "Kubernetes"
    host_name = "till"

    def __init__(self, testbed: Testbed, tools: Path) -> None:
        kubelet.start_kubernetes(testbed, tools)
        super().__init__(testbed)
        self.service = ""

    def at_node(self) -> list[str]:
        return ["kubectl", "exec", "till-1", "--", "till"]

    def at_service(self) -> list[str]:
        return ["kubectl", "exec", "deployment/till-backup", "--", "till"]

    def addresses(self) -> list[str]:
        return [self.service]

    def do(self, task: str) -> None:
        super().do(task)
        self.service = kubelet.get("service", "till")["spec"]["clusterIP"] + ":8098"

    def restore_with_a_detour(self) -> None:
        *first, install, _ = self.commands("Restore")
        self.type(*first)
        is_installed = self.attempt(f"{install} --set 'restore.options={{--at=2001-01-01T00:00:00Z}}'")
        require(not is_installed, "a restore to a time before the archive has succeeded")

        self.type(f"{self.commands('Release')[-1]} --set restore.options=null")
        self.service = kubelet.get("service", "till")["spec"]["clusterIP"] + ":8098"

    def pods(self, selector: str = "app=till") -> dict[str, Any]:
        return {pod["metadata"]["name"]: pod for pod in kubelet.get("pods", f"--selector={selector}")["items"]}

    def releases(self) -> set[int]:
        return {release_in("kubectl", "exec", name, "--") for name in self.pods("app in (till, till-backup)")}

    def processes(self, *names: str) -> list[Any]:
        pods = self.pods()
        return [pods[name]["status"]["containerStatuses"][0]["state"].get("running") for name in names]

    def begin_release(self) -> subprocess.Popen[Any]:
        *first, upgrade = self.commands("Release")
        self.type(*first)
        return self.launch(upgrade)

    def release_broken_code(self) -> None:
        good, self.release = self.release, BROKEN
        self.set_source(BROKEN)
        others = self.processes("till-0", "till-1")
        upgrade = self.begin_release()

        def has_crashed() -> bool:
            return any(it["restartCount"] for it in self.pods().get("till-2", {}).get("status", {}).get("containerStatuses", []))

        wait_until("the new pod has crashed", has_crashed, STEP_SECONDS, 2)
        time.sleep(HELD_SECONDS)
        require(upgrade.poll() is None and self.processes("till-0", "till-1") == others, "the broken release has gone on")
        upgrade.send_signal(signal.SIGINT)
        require(upgrade.wait(STEP_SECONDS), "Helm has reported a success")

        self.release = good
        self.set_source(good)
        self.do("Roll back")

    def await_pending(self, name: str) -> None:
        wait_until(f"{name} is down", lambda: self.pods().get(name, {}).get("status", {}).get("phase") == "Pending", STEP_SECONDS, 1)

    def take_volume_away(self, number: int) -> Path:
        """Deletes a pod, whose successor cannot start until the returned directory has its name again."""
        volume = Path("/var/lib/volumes") / str(kubelet.get("pvc", f"data-till-{number}")["spec"]["volumeName"])
        away = volume.rename(volume.with_suffix(".away"))
        run("kubectl", "delete", "pod", f"till-{number}", "--wait=false")
        return away

    def release_with_a_node_down(self) -> None:
        with self.step("a release while a node is down"):
            away = self.take_volume_away(0)
            self.await_pending("till-0")

            others = self.processes("till-1", "till-2")
            self.change_code()
            upgrade = self.begin_release()
            time.sleep(HELD_SECONDS)
            require(upgrade.poll() is None and self.processes("till-1", "till-2") == others, "a second node was stopped")

            away.rename(away.with_suffix(""))
            require(upgrade.wait(STEP_SECONDS) == 0, f"the release has failed: {self.output()}")

    def shrink_again(self) -> None:
        # Afterwards Helm no longer owns the number.
        for replicas in 4, 5:
            run("kubectl", "scale", "statefulset/till", f"--replicas={replicas}")
        self.do("Shrink")

    def seconds_until_ready(self, name: str) -> float:
        """From the moment at which the old pod is gone."""
        run("kubectl", "delete", "pod", name)
        begun = time.monotonic()
        wait_until(f"{name} is ready", lambda: succeeds("kubectl", "wait", f"pod/{name}", "--for=condition=Ready"), STEP_SECONDS, 0.2)
        return time.monotonic() - begun

    def own_steps(self) -> None:
        with self.step(f"{REPLACED_PODS} replaced pods"):
            times = [round(self.seconds_until_ready(f"till-{number % 3}"), 1) for number in range(REPLACED_PODS)]
            print(f"they were ready after {times} s", flush=True)
            require(max(times) <= REPLACED_POD_SECONDS, "a pod has waited, perhaps for the DNS cache")

        with self.step("a release that cuts its pod off, and its rollback"):
            run("src/till", "deploy", "compose", "--out", "second")
            run("kubectl", "create", "secret", "generic", "second", "--from-file=second/secret")
            upgrade = self.commands("Release")[-1].replace("1h", f"{HELD_SECONDS}s")
            require(not self.attempt(f"{upgrade} --set secret=second"), "a pod with another secret is ready")
            self.do("Roll back")

        with self.step("larger volumes, and a lost one"):
            self.do("Enlarge the volumes")
            sizes = {kubelet.get("pvc", f"data-till-{number}")["spec"]["resources"]["requests"]["storage"] for number in range(3)}
            require(sizes == {"20Gi"}, f"the claims ask for {sizes}")

            self.do("Replace a lost volume")
            wait_until("the pod is ready", lambda: succeeds("kubectl", "wait", "pod/till-0", "--for=condition=Ready"), STEP_SECONDS, 1)
            run(*self.at_node(), "wait", "settled", "--timeout=10m")

    def lose_backup_volume(self) -> None:
        run("kubectl", "delete", "job/till-restore", "pvc/till-backup")

    def lose_nodes(self) -> None:
        """The last node stays, and cannot be spared."""
        for number in 0, 1:
            self.take_volume_away(number)
            run("kubectl", "exec", f"till-{number}", "--", "sh", "-c", "kill 1")
            self.await_pending(f"till-{number}")


class Systemd(Drill):
    section = "systemd"
    nodes = tuple(f"10.0.0.{number}" for number in range(1, 6))
    operations = "10.0.0.9"

    def __init__(self, testbed: Testbed, tools: Path) -> None:
        machines = Machines(testbed, tools)
        for address in *self.nodes, self.operations:
            machines.boot(address)
        super().__init__(testbed)

    def at_node(self) -> list[str]:
        return ["env", "RINGWORK_NODE=https://10.0.0.2:8098", "RINGWORK_CERTIFICATES=deploy/secret", "src/till"]

    def at_service(self) -> list[str]:
        urls = ",".join(f"https://{address}" for address in self.addresses()[:3])
        return ["env", f"RINGWORK_NODE={urls}", "RINGWORK_CERTIFICATES=deploy/secret", "src/till"]

    def addresses(self) -> list[str]:
        return [f"{address}:8098" for address in self.nodes]

    def releases(self) -> set[int]:
        script = "for id in $(cat /sys/fs/cgroup/unified/system.slice/till{,-backup}.service/cgroup.procs 2>/dev/null); do"
        script += " grep -aho 'till-release=[0-9][0-9]' /proc/$id/exe; done"
        found = [run("ssh", host, "sudo", "bash", "-c", shlex.quote(script)) for host in (*self.nodes, self.operations)]
        return {int(line.split("=")[-1]) for text in found for line in text.split()}

    def release_with_a_node_down(self) -> None:
        with self.load.crash():
            run("ssh", "10.0.0.3", "sudo systemctl kill --signal KILL till; sudo systemctl stop till")
        with self.step("a release while a node is down"):
            self.change_code()
            run("ip", "link", "set", "to-m3", "down")
            self.fail_to("Release", "Nothing was changed")
            run("ip", "link", "set", "to-m3", "up")
            self.do("Release")

    def own_steps(self) -> None:
        listening = run("ssh", self.operations, "ss --no-header --listening --tcp --numeric")
        exposed = {line.split()[3] for line in listening.splitlines()} - {"0.0.0.0:22", "[::]:22", "127.0.0.1:9091"}
        require(not exposed, f"the machine for operations listens at {exposed}")

        with self.step("a mistyped setting"):
            file = Path("deploy/systemd/10.0.0.2.toml")
            text = file.read_text()
            file.write_text(text.replace("remove_after", "remove_afer"))
            self.fail_to("Release", "No node was stopped")
            file.write_text(text)

        with self.step("a node that does not listen on loopback"):
            text = file.read_text()
            file.write_text(text.replace("0.0.0.0:8098", "10.0.0.2:8098"))
            self.do("Release")

        with self.step("a second cluster with the same machine for operations"):
            for host in self.nodes[3:]:
                run("ssh", host, "sudo rm -r /etc/till/secret")
            run("src/till", "deploy", "systemd", *self.nodes[3:], self.operations, "--out", "second")
            is_refused = not self.attempt("second/systemd/install.sh src/till") and "10.0.0.9 has another secret" in self.output()
            require(is_refused, f"the secret is not protected: {self.output()}")

    def lose_backup_volume(self) -> None:
        run("ssh", self.operations, "sudo rm -r /var/lib/private/till-backup/archive")


def run_part(part: str, program: Path, tools: Path, directory: Path) -> None:
    engines.furnish(directory)
    (directory / "till").mkdir()
    os.chdir(directory / "till")

    with Testbed(str(program), directory) as testbed:
        if part == "kubernetes":
            Kubernetes(testbed, tools).run()
        elif part == "systemd":
            Systemd(testbed, tools).run()
        else:
            Compose(testbed, tools, has_compose_5=part == "compose-5").run()


def main() -> None:
    parts = ["compose-2", "compose-5", "kubernetes", "systemd"]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path)
    parser.add_argument("parts", nargs="*", default=parts)
    parser.add_argument("--tools", type=Path, default=Path("target/tools/engines"), help="where the engines are kept")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    program, tools = arguments.program.resolve(), arguments.tools.resolve()
    if not set(arguments.parts) <= set(parts):
        parser.error(f"the parts are {', '.join(parts)}")

    if arguments.inside:
        run_part(arguments.parts[0], program, tools, arguments.inside)
        return

    engines.install(tools)
    for part in arguments.parts:
        directory = Path(tempfile.mkdtemp(prefix=f"{part}-"))
        again = [sys.executable, sys.argv[0], str(program), part, f"--tools={tools}", f"--inside={directory}"]
        if engines.isolate(tools, directory, again):
            sys.exit(f"FAILED: {part}. The logs are in {directory}")

        shutil.rmtree(directory)
        print(f"{part} has passed", flush=True)


if __name__ == "__main__":
    main()
