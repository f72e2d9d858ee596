#!/usr/bin/env python3
"""Five nodes in network namespaces, and many clients on a few accounts, while nodes fail. Needs root and iproute2.

The program is examples/bank.rs, or `ledger` of tests/entities. With LEDGER_VERSION=journal, its accounts are
collections. The checker is in tests/entities/checker.

- Calls to the `checked` accounts are repeated with their Idempotency-Key until they have a reply. Porcupine judges them.
- The `trading` accounts only transfer, so their sum stays, also in a backup.
- The `counted` account gets single cents without a key, so each reply is unique, and a refused call adds nothing.
"""

import argparse
import collections
import json
import os
import random
import shutil
import subprocess
import sys
import threading
import time
from functools import partial
from typing import Any

from network import Network, separated
from nodes import (
    UNSENT,
    Failure,
    Load,
    Node,
    Testbed,
    form,
    kill_all,
    once,
    settle,
    start_all,
    wait_until,
)

CHECKED = [f"checked{number}" for number in range(4)]
TRADING = [f"trading{number}" for number in range(4)]
OPENING_CENTS = 1000
PATIENCE_SECONDS, ANSWER_SECONDS = 180, 15
REFUSED, UNKNOWN = 503, 504


class Cluster:
    def __init__(self, testbed: Testbed, ring_size: int) -> None:
        self.backups = f"{testbed.directory}/backups"
        network = Network(testbed)
        self.members = [network.add([f"cluster.ring_size={ring_size}", "http.workers=2"]) for _ in range(6)]
        self.joining = self.members.pop()
        self.restored = network.add(["cluster.ring_size=8", "http.workers=2"])
        self.first = self.joining.seed = self.members[0]

    def change_to(self, members: list[Node]) -> None:
        self.members = members
        self.first.commit(1)
        settle(members)

    def call(self, path: str, body: object = None, key: str = "", node: Node | None = None) -> tuple[int, Any]:
        node = node or random.choice(self.members)
        answer = node.ask("POST" if body else "GET", f"/accounts/{path}", body, once(key))
        if not answer.arrived:
            time.sleep(0.1)
            return REFUSED if answer.status == UNSENT else UNKNOWN, None

        status, reply = answer.status, answer.json()
        if status not in (200, 409, 503, 504) or (status == 409 and reply["code"] != "declined"):
            raise Failure(f"{path}: {reply}")
        return status, reply if status == 200 else None

    def insist(self, path: str, body: object = None, node: Node | None = None) -> Any:
        key = random.randbytes(12).hex()
        for _ in range(600):
            status, reply = self.call(path, body, key, node)
            if status < 500:
                return reply
            time.sleep(0.1)
        raise Failure(f"{path} has no reply")

    def has_the_sum(self, node: Node) -> bool:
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
        unknown = sum(status == UNKNOWN for status, _ in self.counts)
        balance = self.cluster.insist("counted/balance")
        print(f"counted: {balance}, with {len(replies)} replies and {unknown} unknown")
        if len(set(replies)) < len(replies) or not 0 < len(replies) <= balance <= len(replies) + unknown:
            sys.exit("a deposit was lost or doubled")


def disturb(cluster: Cluster, rounds: int) -> None:
    for _ in range(rounds):
        first, second, *rest = random.sample(cluster.members, len(cluster.members))
        print(f"kill {first.name}, pause {second.name}, split them off", flush=True)
        first.kill()
        time.sleep(2)
        first.start()

        for seconds in (0.4, 3):
            with second.paused():
                time.sleep(seconds)
            time.sleep(1)

        with separated([first, second], rest):
            time.sleep(random.uniform(2, 9))
        time.sleep(3)
        with separated([rest[0]], [first, rest[1]]):
            time.sleep(3)
        time.sleep(2)


def operate(cluster: Cluster) -> None:
    print("join n6, back up, let n2 leave, empty the disk of n3, kill all", flush=True)
    leaving, emptied = cluster.members[1:3]
    cluster.joining.start()
    cluster.change_to([*cluster.members, cluster.joining])
    cluster.first.run("backup", cluster.backups)

    leaving.run("cluster", "leave")
    cluster.change_to([node for node in cluster.members if node is not leaving])
    leaving.process.wait(PATIENCE_SECONDS)

    emptied.kill()
    shutil.rmtree(emptied.data / "store")
    emptied.start("--rebuild")
    settle(cluster.members)
    cluster.first.run("backup", cluster.backups)

    kill_all(cluster.members)
    start_all(cluster.members)
    settle(cluster.members)
    time.sleep(2)


def drill(cluster: Cluster, arguments: argparse.Namespace) -> None:
    form(cluster.members)
    for name in TRADING:
        cluster.insist(f"{name}/deposit", {"cents": OPENING_CENTS})

    clients = Clients(cluster)
    with Load([partial(clients.run, number) for number in range(arguments.clients)], clients.ended):
        time.sleep(5)
        disturb(cluster, arguments.rounds)
        if not arguments.bug:
            operate(cluster)

    verdicts = clients.verdicts(arguments.checker)
    print(f"Porcupine: {verdicts} for {[len(history) for history in clients.histories.values()]} operations")
    if arguments.bug:
        sys.exit(0 if "Illegal" in verdicts else "the planted bug was not found")
    if set(verdicts) != {"Ok"}:
        sys.exit("a history is not linearizable")

    clients.check_count()
    wait_until("the sum is the same", lambda: cluster.has_the_sum(cluster.first), PATIENCE_SECONDS, 0.3)

    cluster.restored.start()
    cluster.restored.run("restore", cluster.backups)
    wait_until("the sum is the same after the restore", lambda: cluster.has_the_sum(cluster.restored), PATIENCE_SECONDS, 0.3)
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

    Node.answer_seconds = ANSWER_SECONDS
    with Testbed(arguments.program, patience=PATIENCE_SECONDS) as testbed:
        cluster = Cluster(testbed, arguments.ring_size)
        try:
            drill(cluster, arguments)
        except Failure:
            print(cluster.first.attempt("entities", "status").stdout)
            raise


if __name__ == "__main__":
    main()
