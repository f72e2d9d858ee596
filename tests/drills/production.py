#!/usr/bin/env python3
"""Runs the files of `deploy` as their orchestrator would, and gives the cluster no command of its own.

    tests/drills/production.py PROGRAM [kubernetes] [compose]

PROGRAM is examples/bank.rs with chat: `cargo build --release --features entities --example bank`. For `compose`, any
project of `ringwork new NAME --entity` will do. The drill needs what containers.py needs, and these on the PATH: helm,
kubectl, kube-apiserver, kube-controller-manager, etcd and docker-compose, which conda-forge has, and prometheus.

`kubernetes` takes about ten minutes. Under load on entities and chat it installs the chart, rolls out a release, grows
from three nodes to five, empties a volume, loses a machine for good, shrinks to three, grows and rolls that back,
restarts all pods at new addresses, and passes the expiry of the certificates.
"""

import argparse
import collections
import contextlib
import json
import os
import random
import shutil
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import urllib.parse
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import containers
from containers import Container, Image, Network, run
from kubelet import CORE, Kubernetes, Pod
from nodes import Connection, Failure, require, wait_until

CLIENTS = 4
KEYS = 40
PAUSE_SECONDS = 0.05
# For so long a service goes on sending requests to a pod that is deleted.
PROXY_LAG_SECONDS = 2
CERTIFICATE_SECONDS = 60
STEP_SECONDS = 600


class Project:
    """The directory in which `deploy` is run."""

    def __init__(self, program: Path, base: Path, directory: Path) -> None:
        self.program, self.base, self.directory = program, base, directory
        self.name = run(program, "--version").split()[0]
        directory.mkdir()
        os.chdir(directory)

    def deploy(self, *words: str) -> tuple[Image, Image]:
        """Returns the images of the program and of Prometheus."""
        run(self.program, "deploy", *words)
        own = containers.build_image(Path("deploy/Dockerfile"), self.program, self.base, self.directory / "image")
        return own, containers.prometheus_image(self.base, self.directory / "prometheus")

    def connect(self, address: str, host: str) -> Connection:
        """Checks that the node at an address has a valid certificate for `host`."""
        tls = ssl.create_default_context(cafile=self.directory / "deploy/secret/authority.pem")
        wrap = tls.wrap_socket
        setattr(tls, "wrap_socket", lambda socket, **_: wrap(socket, server_hostname=host))  # noqa: B010
        return Connection(f"https://{address}:8098", 30, tls)

    def add_client(self, node: Container) -> dict[str, str]:
        added = json.loads(node.must(self.name, "user", "add", "client", "--role", "writer", "--token", "--json"))
        return {"authorization": f"Bearer {added['token']}"}

    def check_copies(self, node: Container, members: int) -> None:
        def ask(*words: str) -> Any:
            return json.loads(node.must(self.name, *words, "--json"))

        wait_until(f"{members} members", lambda: len(ask("cluster", "status")["members"]) == members, STEP_SECONDS, 2)
        wait_until("all are admitted", lambda: not ask("cluster", "status")["staged"], STEP_SECONDS, 2)
        for state in ("settled", "safe"):
            node.must(self.name, "wait", state, "--timeout", f"{STEP_SECONDS}s")

        wait_until("all groups serve", lambda: all(it["state"] == "ok" for it in ask("entities", "status")["groups"]), 30, 1)
        require(all(len(set(it["voters"])) == 3 for it in ask("entities", "status")["groups"]), "a group lacks a voter")
        require(ask("ring", "status")["node_violations"][:2] == [0, 0], "two copies share a node")

    def check_operations(self, node: Container, prometheus: Container, nodes: int) -> None:
        """The backups and the metrics work, and nothing else is on the checklist."""

        def problems() -> list[Any]:
            found = json.JSONDecoder().raw_decode(node.execute(self.name, "doctor", "--production", "--json")[1])[0]
            # The drill's certificates are always about to expire.
            return [it for it in found["findings"] if it["severity"] == "problem" and it["check"] != "certificates"]

        with contextlib.suppress(Failure):
            wait_until("doctor finds no problem", lambda: not problems(), 120, 5)
        require(not problems(), f"doctor finds {problems()}")

        api = Connection(f"http://{prometheus.address}:9090/api/v1")
        query = "/query?query=" + urllib.parse.quote("ringwork_ready == 1 and on (instance) up == 1")
        wait_until("Prometheus sees all nodes", lambda: len(api.ask("GET", query).json()["data"]["result"]) == nodes, 60, 2)
        require("RingworkAutomationWaits" in api.ask("GET", "/rules").text, "Prometheus has no alerts")


class Load:
    """Clients that deposit and chat through the service. They repeat nothing."""

    def __init__(self, project: Project, endpoints: Callable[[], list[str]], login: dict[str, str]) -> None:
        self.project, self.endpoints, self.login = project, endpoints, login
        self.deposits: collections.Counter[str] = collections.Counter()
        self.unknown: collections.Counter[str] = collections.Counter()
        self.messages: dict[str, set[str]] = collections.defaultdict(set)
        self.failures: list[str] = []
        self.begun_at: dict[int, float] = {}
        self.lock = threading.Lock()
        self.is_over = False
        self.threads = [threading.Thread(target=self.run, daemon=True) for _ in range(CLIENTS)]
        for thread in self.threads:
            thread.start()

    def run(self) -> None:
        connections: dict[str, Connection] = {}
        while not self.is_over:
            time.sleep(PAUSE_SECONDS)
            self.begun_at[threading.get_ident()] = time.monotonic()
            if not (endpoints := self.endpoints()):
                self.failures.append("the service has no endpoint")
                continue

            address, key, is_chat = random.choice(endpoints), f"k{random.randrange(KEYS)}", random.random() < 0.5
            if address not in connections:
                connections[address] = self.project.connect(address, self.project.name)
            path, body = (f"/chat/users/{key}/messages", {"text": "hi"}) if is_chat else (f"/accounts/{key}/deposit", {"cents": 1})
            answer = connections[address].fresh().ask("POST", path, body, self.login)

            with self.lock:
                if not answer.ok:
                    self.failures.append(f"{path} at {address}: {answer}")
                if not is_chat:
                    (self.deposits if answer.ok else self.unknown)[key] += 1
                elif answer.ok:
                    self.messages[key].add(answer.json()["id"])

    def take_failures(self) -> list[str]:
        """Waits for the calls under way first. One that went to a killed pod fails only at its timeout."""
        after = time.monotonic() + PROXY_LAG_SECONDS
        wait_until("the calls under way have ended", lambda: min(self.begun_at.values()) > after, STEP_SECONDS, 0.2)
        with self.lock:
            failures, self.failures = self.failures, []
        return failures

    def check_writes(self) -> int:
        """Returns the number of acknowledged writes, which must all be there."""
        with self.lock:
            deposits, messages = self.deposits.copy(), {key: set(ids) for key, ids in self.messages.items()}
        connection = self.project.connect(self.endpoints()[0], self.project.name)

        for key, count in deposits.items():
            balance = connection.ask("GET", f"/accounts/{key}/balance", None, self.login)
            most = self.deposits[key] + self.unknown[key] + CLIENTS
            require(balance.ok and count <= balance.json() <= most, f"{key} has {balance} after {count} deposits")
        for key, ids in messages.items():
            page = connection.ask("GET", f"/chat/users/{key}/messages?limit=1000", None, self.login)
            require(page.ok and ids <= {it["id"] for it in page.json()["messages"]}, f"messages of {key} are lost: {page}")
        return deposits.total() + sum(map(len, messages.values()))


class KubernetesDrill:
    def __init__(self, project: Project) -> None:
        self.project, self.name = project, project.name
        own, prometheus = project.deploy("kubernetes", "--image", "bank:1")
        self.cluster = Kubernetes(project.directory, {"bank:1": own, "bank:2": own, "prom/prometheus:v3.5.0": prometheus})
        self.served_at: dict[str, float] = {}

    def helm(self, command: str, *values: str) -> None:
        flags = ["--reuse-values"] if command == "upgrade" else []
        run("helm", command, self.name, "deploy/chart", "--timeout=10m", *flags, *(f"--set={value}" for value in values))

    def pod(self, number: int) -> Pod:
        return self.cluster.pods[f"{self.name}-{number}"]

    def endpoints(self) -> list[str]:
        now = time.monotonic()
        self.served_at |= {pod.address: now for pod in self.cluster.of_app(self.name) if pod.serves()}
        return [address for address, at in list(self.served_at.items()) if now < at + PROXY_LAG_SECONDS]

    def wait_for_pods(self, count: int, holds: Callable[[Pod], bool] = lambda _: True) -> None:
        def are_there() -> bool:
            require(not self.cluster.errors, str(self.cluster.errors))
            pods = [pod for pod in self.cluster.of_app(self.name) if pod.name not in self.cluster.dead]
            return len(pods) == count and all(pod.serves() and holds(pod) for pod in pods)

        wait_until(f"{count} pods are ready", are_there, STEP_SECONDS, 0.5)

    def replace_pods(self, pods: list[Pod], count: int) -> None:
        for pod in pods:
            self.cluster.must("DELETE", f"{CORE}/pods/{pod.name}")
        self.wait_for_pods(count, lambda pod: pod not in pods)

    @contextlib.contextmanager
    def step(self, what: str, members: int, is_planned: bool = True) -> Iterator[None]:
        begun = time.monotonic()
        yield
        self.wait_for_pods(members)
        self.project.check_copies(self.pod(1).container, members)

        failures = self.load.take_failures()
        require(not (is_planned and failures), f"{what}: {len(failures)} calls have failed, such as {failures[:5]}")
        writes = self.load.check_writes()
        print(f"{what}: {time.monotonic() - begun:.0f} s, {len(failures)} calls failed, all {writes} writes are there", flush=True)

    def check_operations(self, nodes: int) -> None:
        [prometheus] = self.cluster.of_app(f"{self.name}-prometheus")
        self.project.check_operations(self.pod(0).container, prometheus.container, nodes)

    def run(self) -> None:
        run("helm", "lint", "--strict", "deploy/chart")
        run("kubectl", "create", "secret", "generic", self.name, "--from-file=deploy/secret")
        self.helm("install", "removeAfter=40s", rf"settings.security\.certificate_lifetime={CERTIFICATE_SECONDS}s")
        self.wait_for_pods(3)
        self.load = Load(self.project, self.endpoints, self.project.add_client(self.pod(0).container))

        with self.step("install", 3):
            self.check_operations(3)

        with self.step("roll out a release", 3):
            self.helm("upgrade", "image=bank:2")
            self.wait_for_pods(3, lambda pod: pod.own["image"] == "bank:2")

        with self.step("grow to five", 5):
            self.helm("upgrade", "replicas=5")

        with self.step("empty the volume of pod 0", 5):
            self.cluster.emptied.add(self.pod(0).name)
            self.replace_pods([self.pod(0)], 5)
            require(self.pod(0).restarts == 0, "the orchestrator has seen the node fail")

        with self.step("lose pod 4 for good", 4, is_planned=False):
            self.cluster.dead.add(self.pod(4).name)
            self.pod(4).container.kill()

        with self.step("shrink to three", 3):
            self.helm("upgrade", "replicas=3")

        with self.step("grow to four, on the volume of a node that has left", 4):
            self.helm("upgrade", "replicas=4")

        with self.step("roll back to the release with three", 3):
            run("helm", "rollback", self.name, "2", "--timeout=10m")

        with self.step("restart all at new addresses", 3, is_planned=False):
            pods = self.cluster.of_app(self.name)
            for pod in pods:
                pod.is_deleted = True
                pod.container.kill()
            self.replace_pods(pods, 3)

        with self.step("pass the expiry of the certificates", 3):
            time.sleep(CERTIFICATE_SECONDS + 10)
            require(not any(pod.restarts for pod in self.cluster.of_app(self.name)), "a node has restarted")
            self.check_operations(3)

        self.load.is_over = True
        [backup] = self.cluster.of_app(f"{self.name}-backup")
        print(backup.container.must(*backup.own["command"][:3], "--verify").splitlines()[-1])


def start_service(service: Any, secrets: Any, image: Image, network: Network, address: str, log: Path) -> Container:
    mounts = {f"/run/secrets/{it['source']}": (Path(secrets[it["source"]]["file"]), False) for it in service["secrets"]}
    for mount in service["volumes"] + [{"type": "tmpfs", "target": path} for path in service.get("tmpfs", [])]:
        source = Path(mount["source"]) if mount["type"] == "bind" else Path(tempfile.mkdtemp(dir=log.parent))
        if mount["type"] != "bind":
            # A new volume gets the owner and the mode of its mount point in the image.
            like = (image.root / mount["target"].lstrip("/")).stat()
            os.chown(source, like.st_uid, like.st_gid)
            source.chmod(like.st_mode)
        mounts[mount["target"]] = (source, not mount.get("read_only"))

    # Compose leaves a variable without a value unset.
    variables = {name: value for name, value in service.get("environment", {}).items() if value is not None}
    container = Container(image, network, address, image.user, variables, mounts, log)
    container.start(service.get("entrypoint") or image.entrypoint + (service.get("command") or image.command))
    return container


def compose(project: Project) -> None:
    own, prometheus = project.deploy("compose")
    file = json.loads(run("docker-compose", "-f", "deploy/compose.yaml", "config", "--format", "json"))
    network = Network(project.directory)
    addresses = {name: network.attach() for name in file["services"]}
    network.set_names([(address, name) for name, address in addresses.items()])

    def is_healthy(name: str) -> bool:
        return running[name].execute(*own.health_check)[0] == 0

    running: dict[str, Container] = {}
    for name, service in sorted(file["services"].items(), key=lambda entry: "depends_on" in entry[1]):
        wait_until(f"{name} may start", lambda: all(map(is_healthy, service.get("depends_on", []))), 120, 1)  # noqa: B023
        image = own if "build" in service else prometheus
        running[name] = start_service(service, file["secrets"], image, network, addresses[name], project.directory / f"{name}.log")

    project.check_copies(running["n1"], 3)
    project.check_operations(running["n1"], running["prometheus"], 3)

    node = project.connect(addresses["n2"], "localhost")
    require(node.ask("GET", "/admin/status").status == 401, "the cluster is open")
    monitor = {"authorization": "Bearer " + Path("deploy/secret/monitor-token").read_text()}
    require(node.ask("GET", "/admin/status", None, monitor).ok, "the token for monitoring is refused")
    require(node.ask("GET", "/admin/backup", None, monitor).status == 403, "the token for monitoring can read data")

    print(running["n1"].must(project.name, "doctor", "--production"))
    for container in running.values():
        require(container.exit_code() is None, f"{container.log.stem} has ended")
        container.kill()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path)
    parser.add_argument("parts", nargs="*", default=["compose", "kubernetes"])
    parser.add_argument("--base", type=Path, default=Path("target/tools/bookworm"), help="where the Debian root is kept")
    arguments = parser.parse_args()
    program, base = arguments.program.resolve(), arguments.base.resolve()
    parts: dict[str, Callable[[Project], None]] = {"compose": compose, "kubernetes": lambda it: KubernetesDrill(it).run()}
    if not set(arguments.parts) <= set(parts):
        parser.error(f"the parts are {' and '.join(parts)}")

    containers.bootstrap(base)
    containers.isolate()
    directory = Path(tempfile.mkdtemp(prefix="production-"))
    try:
        for part in arguments.parts:
            parts[part](Project(program, base, directory / part))
            print(f"{part} has passed", flush=True)
    except (Failure, subprocess.TimeoutExpired) as failure:
        sys.exit(f"FAILED: {failure}\nThe logs are in {directory}")

    for image in sorted(directory.glob("*/*/root")):
        run("umount", "--lazy", image)
    shutil.rmtree(directory, ignore_errors=True)


if __name__ == "__main__":
    main()
