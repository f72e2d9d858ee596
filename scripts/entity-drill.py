#!/usr/bin/env python3
"""Five nodes in network namespaces, and many clients on a few accounts, while nodes fail. Needs root and iproute2.

The program is examples/bank.rs, or `ledger` of tests/entities. The checker is in tests/entities/checker.

- Calls to the `checked` accounts are repeated with their Idempotency-Key until they have a reply. Porcupine judges them.
- The `trading` accounts only transfer, so their sum stays, also in a backup.
- The `counted` account gets single cents without a key, so each reply is unique, and a refused call adds nothing.
"""

import argparse
import collections
import contextlib
import http.client
import itertools
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

CHECKED = [f"checked{number}" for number in range(4)]
TRADING = [f"trading{number}" for number in range(4)]
OPENING_CENTS = 1000
# The sixth node joins, and the seventh gets the backup.
NODES = range(1, 8)
UNANSWERED, UNSENT = 504, 503


def ip(words: str, check: bool = True) -> None:
    subprocess.run(["ip", *words.split()], check=check, capture_output=not check)


def eventually(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 180
    while not holds():
        if time.monotonic() > deadline:
            raise RuntimeError(f"never: {what}")
        time.sleep(0.3)


class Cluster:
    def __init__(self, program: str, directory: Path, ring_size: int) -> None:
        self.program, self.directory, self.ring_size = program, directory, ring_size
        self.tag, self.subnet = f"ed{os.getpid()}", f"10.218.{os.getpid() % 250}"
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}
        self.members = [1, 2, 3, 4, 5]
        self.local = threading.local()

    def connect(self) -> None:
        ip(f"link add {self.tag} up type bridge")
        ip(f"addr add {self.subnet}.254/24 dev {self.tag}")
        for node in NODES:
            name = f"{self.tag}n{node}"
            ip(f"netns add {name}")
            ip(f"link add {name} up master {self.tag} type veth peer name eth0 netns {name}")
            ip(f"-n {name} addr add {self.subnet}.{node}/24 dev eth0")
            ip(f"-n {name} link set eth0 up")
            ip(f"-n {name} link set lo up")

    def close(self) -> None:
        self.kill(list(self.nodes))
        for node in NODES:
            ip(f"netns del {self.tag}n{node}", check=False)
        ip(f"link del {self.tag}", check=False)

    def split(self, some: list[int], others: list[int], seconds: float) -> None:
        """Packets go to a hardware address that nobody has."""
        pairs = [*itertools.product(some, others), *itertools.product(others, some)]
        for one, other in pairs:
            ip(f"-n {self.tag}n{one} neigh replace {self.subnet}.{other} lladdr 02:00:00:00:00:01 nud permanent dev eth0")
        time.sleep(seconds)
        for one, other in pairs:
            ip(f"-n {self.tag}n{one} neigh del {self.subnet}.{other} dev eth0")

    def start(self, nodes: Iterable[int], *more: str) -> None:
        for node in nodes:
            flags = ["--name", f"n{node}", "--data-dir", f"{self.directory}/n{node}", *more]
            flags += ["--http", f"{self.subnet}.{node}:8098", "--cluster", f"{self.subnet}.{node}:8099"]
            flags += ["--set", f"cluster.ring_size={8 if node == 7 else self.ring_size}", "--set", "http.workers=2"]
            flags += ["--join", f"{self.subnet}.1:8099"] if 1 < node < 7 else []
            with (self.directory / f"n{node}.log").open("a") as log:
                command = ["ip", "netns", "exec", f"{self.tag}n{node}", self.program, "start", *flags]
                self.nodes[node] = subprocess.Popen(command, stdout=log, stderr=log)
        for node in nodes:
            self.run("wait ready --timeout 180s", node)

    def kill(self, nodes: list[int]) -> None:
        for node in nodes:
            self.nodes[node].kill()
        for node in nodes:
            self.nodes.pop(node).wait()

    def attempt(self, line: str, node: int = 1) -> subprocess.CompletedProcess[str]:
        command = [self.program, *line.split(), "--node", f"http://{self.subnet}.{node}:8098"]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def run(self, line: str, node: int = 1) -> str:
        done = self.attempt(line, node)
        if done.returncode:
            raise RuntimeError(f"{line} at n{node}: {done.stderr}{self.attempt('entities status').stdout}")
        return done.stdout

    def commit(self, changes: int) -> None:
        def is_committed() -> bool:
            plan = json.loads(self.attempt("cluster plan --json").stdout or "{}")
            return len(plan.get("changes", [])) == changes and not self.attempt("cluster commit").returncode

        eventually("the commit", is_committed)
        self.settle()

    def settle(self) -> None:
        for node in self.members:
            self.run("wait settled --timeout 180s", node)

    def call(self, path: str, body: object = None, key: str = "", node: int = 0) -> tuple[int, Any]:
        node = node or random.choice(self.members)
        connection = vars(self.local).setdefault(f"n{node}", http.client.HTTPConnection(f"{self.subnet}.{node}", 8098, 15))
        headers = {"content-type": "application/json"} | ({"idempotency-key": key} if key else {})
        try:
            connection.request("POST" if body else "GET", f"/accounts/{path}", json.dumps(body).encode() if body else None, headers)
            answer = connection.getresponse()
            status, reply = answer.status, json.loads(answer.read())
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            time.sleep(0.1)
            return UNSENT if isinstance(error, ConnectionRefusedError) else UNANSWERED, None
        if status not in (200, 409, 503, 504) or (status == 409 and reply["code"] != "declined"):
            raise RuntimeError(f"{path}: {reply}")
        return status, reply if status == 200 else None

    def insist(self, path: str, body: object = None, node: int = 0) -> Any:
        key = random.randbytes(12).hex()
        for _ in range(600):
            status, reply = self.call(path, body, key, node)
            if status < 500:
                return reply
            time.sleep(0.1)
        raise RuntimeError(f"{path} has no reply")

    def has_the_sum(self, node: int) -> bool:
        found = [[self.insist(f"{name}/balance", node=node) for name in TRADING] for _ in range(3)]
        return all(sum(balances) == OPENING_CENTS * len(TRADING) for balances in found)


class Clients:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.ended = cluster, threading.Event()
        self.histories: dict[str, list[list[int | None]]] = {name: [] for name in CHECKED}
        self.counts: list[tuple[int, int | None]] = []
        self.transfers: list[int] = []

    def run(self, number: int) -> None:
        while not self.ended.wait(random.random() / 5):
            name, begun = CHECKED[number % len(CHECKED)], time.monotonic_ns()
            if number % 5 == 0:
                self.counts.append(self.cluster.call("counted/deposit", {"cents": 1}))
            elif number % 5 == 1:
                transfer = {"to": random.choice(TRADING), "cents": random.randrange(OPENING_CENTS)}
                self.transfers.append(self.cluster.call(f"{random.choice(TRADING)}/transfer", transfer)[0])
            elif number % 5 == 2:
                status, reply = self.cluster.call(f"{name}/balance")
                self.histories[name] += [[begun, time.monotonic_ns(), 0, reply]] if status == 200 else []
            else:
                cents = random.randrange(-12_000_000, 10_000_000)
                reply = self.cluster.insist(f"{name}/{'withdraw' if cents < 0 else 'deposit'}", {"cents": abs(cents)})
                self.histories[name].append([begun, time.monotonic_ns(), cents, reply])

    def verdicts(self, checker: str) -> list[str]:
        texts = map(json.dumps, self.histories.values())
        return [subprocess.check_output([checker], input=text, text=True).strip() for text in texts]

    def check_count(self) -> None:
        replies = [reply for status, reply in self.counts if status == 200]
        unknown = sum(status == UNANSWERED for status, _ in self.counts)
        balance = self.cluster.insist("counted/balance")
        print(f"counted: {balance}, with {len(replies)} replies and {unknown} unknown")
        if len(set(replies)) < len(replies) or not 0 < len(replies) <= balance <= len(replies) + unknown:
            sys.exit("a deposit was lost or doubled")


def disturb(cluster: Cluster, rounds: int) -> None:
    for _ in range(rounds):
        first, second, *rest = random.sample(cluster.members, len(cluster.members))
        print(f"kill n{first}, pause n{second}, split them off", flush=True)
        cluster.kill([first])
        time.sleep(2)
        cluster.start([first])
        for seconds in (0.4, 3):
            cluster.nodes[second].send_signal(signal.SIGSTOP)
            time.sleep(seconds)
            cluster.nodes[second].send_signal(signal.SIGCONT)
            time.sleep(1)
        cluster.split([first, second], rest, random.uniform(2, 9))
        time.sleep(3)
        cluster.split([rest[0]], [first, rest[1]], 3)
        time.sleep(2)


def operate(cluster: Cluster) -> None:
    print("join n6, back up, let n2 leave, empty the disk of n3, kill all", flush=True)
    cluster.start([6])
    cluster.members = [*cluster.members, 6]
    cluster.commit(1)
    cluster.run(f"backup {cluster.directory}/backups")

    cluster.run("cluster leave", 2)
    cluster.members = [1, 3, 4, 5, 6]
    cluster.commit(1)
    cluster.nodes[2].wait(180)

    cluster.kill([3])
    shutil.rmtree(cluster.directory / "n3" / "store")
    cluster.start([3], "--rebuild")
    cluster.settle()
    cluster.run(f"backup {cluster.directory}/backups")

    cluster.kill(cluster.members)
    cluster.start(cluster.members)
    cluster.settle()
    time.sleep(2)


def drill(cluster: Cluster, arguments: argparse.Namespace) -> None:
    cluster.connect()
    cluster.start(cluster.members)
    cluster.commit(4)
    for name in TRADING:
        cluster.insist(f"{name}/deposit", {"cents": OPENING_CENTS})

    clients = Clients(cluster)
    with ThreadPoolExecutor(arguments.clients) as pool:
        running = pool.map(clients.run, range(arguments.clients))
        try:
            time.sleep(5)
            disturb(cluster, arguments.rounds)
            if not arguments.bug:
                operate(cluster)
        finally:
            clients.ended.set()
        list(running)

    verdicts = clients.verdicts(arguments.checker)
    print(f"Porcupine: {verdicts} for {[len(history) for history in clients.histories.values()]} operations")
    if arguments.bug:
        sys.exit(0 if "Illegal" in verdicts else "the planted bug was not found")
    if set(verdicts) != {"Ok"}:
        sys.exit("a history is not linearizable")

    clients.check_count()
    eventually("the sum is the same", lambda: cluster.has_the_sum(1))
    cluster.start([7])
    cluster.run(f"restore {cluster.directory}/backups", 7)
    eventually("the sum is the same after the restore", lambda: cluster.has_the_sum(7))
    print(f"the sum stays, also in the backup; transfers by status: {dict(collections.Counter(clients.transfers))}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program")
    parser.add_argument("checker")
    parser.add_argument("--clients", type=int, default=100)
    parser.add_argument("--rounds", type=int, default=4, help="of kills, pauses and splits")
    parser.add_argument("--ring-size", type=int, default=60)
    parser.add_argument("--bug", choices=["UnlockEarly", "ReadWithoutMajority"], help="for `ledger`; it must be found")
    arguments = parser.parse_args()
    os.environ.update({"LEDGER_BUG": arguments.bug} if arguments.bug else {})

    with (
        tempfile.TemporaryDirectory() as directory,
        contextlib.closing(Cluster(arguments.program, Path(directory), arguments.ring_size)) as cluster,
    ):
        try:
            drill(cluster, arguments)
        except Exception:
            subprocess.run(["tail", "-n", "15", *Path(directory).glob("*.log")], stdin=subprocess.DEVNULL, check=False)
            raise


if __name__ == "__main__":
    main()
