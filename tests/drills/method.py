#!/usr/bin/env python3
"""Lets methods crash, hang and pile up on real nodes, while 50 clients use other keys.

The program is `ledger` of tests/entities. Without the name of a part, all run.

- mistakes: a stack overflow, an endless loop and a huge allocation, each as a request, a timer and a message.
- kills: leaders are killed. Nothing may be left in quarantine.
- backlog: one key has 10,000 effects that hang, and the timers and messages of other keys are timed.
"""

import argparse
import contextlib
import dataclasses
import os
import random
import shutil
import statistics
import tempfile
import threading
import time
import uuid
from pathlib import Path
from typing import Any

from nodes import (
    Connection,
    Failure,
    Node,
    Testbed,
    once,
    require,
    start_cluster,
    wait_until,
)

RESTART_AFTER_SECONDS = 1
CLIENT_PAUSE_SECONDS = 0.1
SERVED_WITHIN_SECONDS = {"overflow": 5, "allocate": 5, "spin": 30}
RESUMED_WITHIN_SECONDS, LATE_MS_MAX = 1, 1000
HANGING_EFFECTS, TIMED_JOBS = 10_000, 300


def ask(node: Node, path: str, body: object = None, key: str = "", seconds: float = 12) -> tuple[int, Any]:
    """Uses a new connection for each request."""
    with contextlib.closing(Connection(node.url, seconds)) as connection:
        answer = connection.ask("GET" if body is None else "POST", path, body, once(key))
    return answer.status, answer.json() if answer.arrived else None


class Cluster:
    """Nodes, and a service manager that starts each of them again when it has ended."""

    def __init__(self, testbed: Testbed, size: int) -> None:
        self.nodes, self.closed = start_cluster(testbed, size, settle_seconds=600), testbed.closed
        for node in self.nodes:
            node.supervise(node.start, RESTART_AFTER_SECONDS)
        self.wait_whole()

    def ends(self) -> int:
        return sum(node.ends for node in self.nodes)

    def any(self) -> Node:
        return random.choice(self.nodes)

    def get(self, path: str) -> Any:
        for _ in range(100):
            status, answer = ask(self.any(), path)
            if status == 200:
                return answer
            time.sleep(0.1)
        raise Failure(f"{path} does not answer")

    def wait_whole(self) -> None:
        def is_whole(node: Node) -> bool:
            status, answer = ask(node, "/admin/entities")
            is_ready = ask(node, "/health/ready")[0] == 200
            return is_ready and status == 200 and {group["state"] for group in answer["groups"]} == {"ok"}

        wait_until("the cluster is whole", lambda: all(is_whole(node) for node in self.nodes))


@dataclasses.dataclass
class Client:
    """Deposits into its own account. It repeats a call at any node until that is acknowledged."""

    cluster: Cluster
    key: str
    acknowledged: int = 0
    # When each call began and ended.
    calls: list[tuple[float, float]] = dataclasses.field(default_factory=list)
    wrong: str = ""

    def run(self, stopped: threading.Event) -> None:
        while not stopped.wait(CLIENT_PAUSE_SECONDS):
            begun, key = time.monotonic(), uuid.uuid4().hex
            path = f"/accounts/{self.key}/deposit?timeout=2000"
            while (answer := ask(self.cluster.any(), path, {"cents": 1}, key, 2.5))[0] != 200:
                if self.cluster.closed.wait(0.01):
                    return

            self.acknowledged += 1
            self.calls.append((begun, time.monotonic()))
            if answer[1] != self.acknowledged:
                self.wrong = f"{self.key} has {answer[1]} after {self.acknowledged} deposits"


def longest_wait(clients: list[Client], since: float) -> float:
    """It first waits until each client has made a whole call from now on."""
    now = time.monotonic()
    wait_until("all clients are served", lambda: all(client.calls and client.calls[-1][0] > now for client in clients))
    return max(end - max(begun, since) for client in clients for begun, end in client.calls if end > since)


def mistake(cluster: Cluster, clients: list[Client], kind: str, what: str, way: str) -> None:
    key = f"{what}-{way}"
    step = {"request": what, "timer": {"timer": [200, what]}, "message": {"send": [f"{key}-to", 1, what]}}[way]
    ends, begun = cluster.ends(), time.monotonic()

    def send() -> Any:
        return ask(cluster.any(), f"/{kind}/{key}/step", {"step": step}, seconds=3)[1] or {}

    def failing() -> list[Any]:
        return [job for job in cluster.get("/admin/outbox")["jobs"] if "quarantined" in job["error"]]

    if way == "request":
        wait_until("the request is refused", lambda: isinstance(it := send(), dict) and it.get("code") == "quarantined")
    else:
        send()
        wait_until("the job is set aside", failing)
    wait_until("a node has ended", lambda: cluster.ends() > ends)
    cluster.wait_whole()
    waited = longest_wait(clients, begun)

    # The job is tried again meanwhile.
    for _ in range(6):
        time.sleep(1)
        require(way != "request" or send().get("code") == "quarantined", "the request is not refused again")
    ended = cluster.ends() - ends
    print(f"{kind}, {what} as a {way}: {ended} node ended; other keys waited {waited:.1f} s at most", flush=True)
    require(ended == 1, "more than one node has ended")
    require(waited <= SERVED_WITHIN_SECONDS[what], "other keys have waited too long")

    for job in failing():
        require(ask(cluster.any(), "/admin/outbox/drop", {"id": job["id"]})[0] == 200, "the job cannot be dropped")
    require(len(ask(cluster.any(), "/admin/quarantine/release", {})[1]["calls"]) == 1, "one call must be released")


def mistakes(cluster: Cluster, clients: list[Client], arguments: argparse.Namespace) -> None:
    for what in SERVED_WITHIN_SECONDS:
        for way in ("request", "timer", "message"):
            mistake(cluster, clients, arguments.kind, what, way)


def kills(cluster: Cluster, clients: list[Client], arguments: argparse.Namespace) -> None:
    waits = []
    for _ in range(arguments.kills):
        leader = cluster.get(f"/admin/backup/entities/key?entity=accounts&key={random.choice(clients).key}")["leader"]
        [node] = [node for node in cluster.nodes if node.name == leader]
        killed = time.monotonic()
        node.kill()
        waits.append(longest_wait(clients, killed))
        cluster.wait_whole()

    left = [call for node in cluster.nodes for call in ask(node, "/admin/quarantine")[1]["calls"]]
    print(f"{len(waits)} kills: calls resumed after {statistics.median(waits):.2f} s (median), {max(waits):.2f} s at most")
    require(not left and cluster.ends() >= len(waits), f"in quarantine: {left}")
    require(max(waits) <= RESUMED_WITHIN_SECONDS, "calls have resumed too late")


def backlog(cluster: Cluster, _: list[Client], arguments: argparse.Namespace) -> None:
    def step(key: str, step: object) -> Any:
        status, answer = ask(cluster.any(), f"/{arguments.kind}/{key}/step", {"step": step})
        require(status == 200, f"{key}: {answer}")
        return answer

    for _count in range(HANGING_EFFECTS // 500):
        step("greedy", {"hook": [500, "look"]})
    keys = {way: [f"{way}-{number}" for number in range(TIMED_JOBS)] for way in ("timer", "message")}
    for of_timer, of_message in zip(*keys.values(), strict=True):
        step(of_timer, {"timer": [100, {"late": 0}]})
        step(of_message, {"send": [of_message, 1, {"late": 0}]})
        time.sleep(0.05)

    wait_until("all have run", lambda: all(step(key, "look")[0] for timed in keys.values() for key in timed))
    for way, timed in keys.items():
        late_ms = sorted(step(key, "look")[1] for key in timed)
        p99 = late_ms[len(late_ms) * 99 // 100]
        print(f"{arguments.kind}, {way}s of other keys: {p99} ms late at p99, {late_ms[-1]} ms at most")
        require(p99 < LATE_MS_MAX, "they are too late")

    reports = cluster.get("/admin/overview")["reports"].values()
    shown = [backlog for report in reports for backlog in report["backlogs"]]
    print(f"shown: {shown}")
    require(sum(backlog["jobs"] for backlog in shown) > HANGING_EFFECTS / 2, "the backlog is not shown")


def main() -> None:
    parts = {"mistakes": mistakes, "kills": kills, "backlog": backlog}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program")
    parser.add_argument("parts", nargs="*", metavar="PART")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--clients", type=int, default=50)
    parser.add_argument("--kills", type=int, default=200)
    parser.add_argument("--kind", choices=["entity", "actor", "items"], default="entity")
    arguments = parser.parse_args()
    if unknown := set(arguments.parts) - set(parts):
        parser.error(f"there is no part {unknown.pop()}")

    os.environ["LEDGER_VERSION"] = "faulty"
    directory = tempfile.mkdtemp(prefix="method-drill-")
    print(f"{arguments.nodes} nodes; directories and logs in {directory}", flush=True)
    with Testbed(arguments.program, Path(directory)) as testbed:
        cluster, stopped = Cluster(testbed, arguments.nodes), threading.Event()
        testbed.callback(stopped.set)
        clients = [Client(cluster, f"client-{number}") for number in range(arguments.clients)]
        threads = [threading.Thread(target=client.run, args=(stopped,)) for client in clients]

        for thread in threads:
            thread.start()
        for name in arguments.parts or parts:
            parts[name](cluster, clients, arguments)

        stopped.set()
        for thread, client in zip(threads, clients, strict=True):
            thread.join()
            require(not client.wrong, client.wrong)
            require(cluster.get(f"/accounts/{client.key}/balance") == client.acknowledged, f"{client.key} has lost")

    print(f"all holds; {sum(client.acknowledged for client in clients)} acknowledged calls")
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
