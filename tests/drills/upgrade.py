#!/usr/bin/env python3
"""Upgrades four nodes one by one under load, and takes the first one back to the old release in between.

OLD and NEW are two releases of the example `bank` or `shop`, built with `--features entities`. Clients send chat
messages, poll for them with `resume`, put and delete objects, and transfer money or run orders. An archive follows the
entities. Each request goes to a random node and is never repeated. As behind a load balancer, a node gets no requests
while it is restarted.

The drill fails if a request fails, a poller misses an acknowledged message, a deleted key returns, an entity has a wrong
state, or the archive has a gap or restores something else.
"""

import argparse
import collections
import contextlib
import json
import os
import random
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Protocol

from nodes import (
    Answer,
    Load,
    Node,
    Testbed,
    form,
    repeating,
    require,
    settle,
    wait_until,
)

NODES = 4
PATIENCE_SECONDS = 120
# This is the lowest value that `kv.tombstone_keep` takes.
TOMBSTONE_SECONDS = 60
SETTINGS = ["cluster.ring_size=12", f"kv.tombstone_keep={TOMBSTONE_SECONDS}s", "kv.sweep_interval=1s"]
# How long a client rests between two steps, and how long the load runs in each state of the cluster.
REST_SECONDS = 0.05
STATE_SECONDS = 1.5
OUTAGE_SECONDS = 8
KEYS_OF_AN_OUTAGE = 20
TEXT = {"content-type": "text/plain"}


class Member(Node):
    is_new = False

    @property
    def release(self) -> str:
        return "new" if self.is_new else "old"

    def __str__(self) -> str:
        return f"{self.name} ({self.release})"


class Balancer:
    """Spreads requests over the nodes that are in service."""

    def __init__(self, nodes: list[Member]) -> None:
        self.in_service = list(nodes)
        self.changed = threading.Condition()
        self.in_flight = collections.Counter[str]()
        self.served = collections.Counter[str]()

    @contextlib.contextmanager
    def any_node(self) -> Iterator[Member]:
        with self.changed:
            node = random.choice(self.in_service)
            self.in_flight[node.name] += 1

        try:
            yield node
        finally:
            with self.changed:
                self.in_flight[node.name] -= 1
                self.served[node.release] += 1
                self.changed.notify_all()

    @contextlib.contextmanager
    def without(self, node: Member) -> Iterator[None]:
        """Takes a node out of service, and first lets it finish the requests that it has."""
        with self.changed:
            self.in_service.remove(node)
            self.changed.wait_for(lambda: self.in_flight[node.name] == 0)

        yield

        with self.changed:
            self.in_service.append(node)

    def must(self, method: str, path: str, body: object = None) -> Answer:
        with self.any_node() as node:
            answer = node.ask(method, path, body, TEXT if isinstance(body, str) else None)
            require(answer.ok, f"{method} {path} at {node}: {answer}")
            return answer


class Client(Protocol):
    def step(self) -> None:
        """Sends a few requests."""

    def check(self, node: Member) -> None:
        """Compares a node's answers with what was acknowledged. The load has ended by then."""


class Sender:
    def __init__(self, balancer: Balancer, user: str) -> None:
        self.balancer = balancer
        self.path = f"/chat/users/{user}/messages"
        self.acknowledged: dict[str, str] = {}

    def step(self) -> None:
        text = f"message {len(self.acknowledged)}"
        answer = self.balancer.must("POST", self.path, {"text": text})
        self.acknowledged[answer.json()["id"]] = text

    def check(self, node: Member) -> None:
        pages = [node.json(f"{self.path}?limit=1000")]
        while after := pages[-1]["next"]:
            pages.append(node.json(f"{self.path}?limit=1000&after={after}"))

        stored = [(message["id"], message["text"]) for page in pages for message in page["messages"]]
        differences = set(stored) ^ set(self.acknowledged.items())
        require(not differences, f"{self.path} at {node} differs in {sorted(differences)}")
        require(len(stored) == len(self.acknowledged), f"{self.path} at {node} has a message twice")


class Poller:
    """Follows the messages of a sender. It takes each cursor to a random node, and never starts over."""

    def __init__(self, balancer: Balancer, sender: Sender) -> None:
        self.balancer = balancer
        self.sender = sender
        self.received: set[str] = set()

        self.cursor: str | None = None
        self.release_of_cursor = ""
        # For each poll: the release that made the cursor, and the one that got it.
        self.crossings: set[tuple[str, str]] = set()

    def step(self) -> None:
        with self.balancer.any_node() as node:
            self.poll(node)

    def poll(self, node: Member) -> None:
        path = f"{self.sender.path}?limit=1000"
        if self.cursor:
            path += f"&after={self.cursor}"
            self.crossings.add((self.release_of_cursor, node.release))

        answer = node.ask("GET", path)
        require(answer.ok, f"GET {path} at {node}, with a cursor of the {self.release_of_cursor} release: {answer}")

        page = answer.json()
        self.received.update(message["id"] for message in page["messages"])
        if page.get("resume"):
            self.cursor = page["resume"]
            self.release_of_cursor = node.release

    def check(self, node: Member) -> None:
        self.poll(node)

        missed = self.sender.acknowledged.keys() - self.received
        require(not missed, f"the poller of {self.sender.path} has missed {sorted(missed)}")
        require({("old", "new"), ("new", "old")} <= self.crossings, "no cursor has gone from each release to the other")


class Bucket:
    """Writes the objects of one bucket, and knows their values. That of a deleted key is None."""

    def __init__(self, balancer: Balancer, name: str) -> None:
        self.balancer = balancer
        self.name = name
        self.values: dict[str, str | None] = {}

    def create(self, query: str = "") -> str:
        path = f"/buckets/{self.name}/keys/{len(self.values)}"
        self.put(path, query)
        return path

    def put(self, path: str, query: str = "") -> None:
        value = random.randbytes(8).hex()
        self.balancer.must("PUT", path + query, value)
        self.values[path] = value

    def delete(self, paths: list[str]) -> None:
        for path in paths:
            self.balancer.must("DELETE", path)
            self.values[path] = None

    def step(self) -> None:
        live = [path for path, value in self.values.items() if value]
        choice = random.random()
        if choice < 0.3 or not live:
            self.create()
        elif choice < 0.6:
            self.delete([random.choice(live)])
        elif choice < 0.9:
            self.put(random.choice(live))
        else:
            # This one may have a tombstone, or have had one.
            self.put(random.choice(list(self.values)))

        with self.balancer.any_node() as node:
            self.compare(node, random.choice(list(self.values)))

    def compare(self, node: Member, path: str, query: str = "") -> None:
        answer = node.ask("GET", path + query)
        expected = self.values[path]
        if expected is None:
            require(answer.status == 404, f"{path} was deleted, but {node} answers {answer}")
        else:
            require(answer.status == 200 and answer.text == expected, f"{path} is {expected}, but {node} answers {answer}")

    def check(self, node: Member) -> None:
        for path in self.values:
            self.compare(node, path, "?r=all")


def wait_for_json(node: Node, path: str, expected: object) -> None:
    """Waits, because messages between entities and the steps of workflows follow the acknowledgement."""
    wait_until(f"{path} at {node.name} is {expected}", lambda: node.json(path) == expected, pause=0.1)


class Bank:
    """Transfers money. Each transfer is a message between two keys, which must arrive exactly once."""

    def __init__(self, balancer: Balancer) -> None:
        self.balancer = balancer
        self.balances = {f"a{number}": 1_000_000 for number in range(24)}
        for account, cents in self.balances.items():
            balancer.must("POST", f"/accounts/{account}/deposit", {"cents": cents})

    def step(self) -> None:
        payer, payee = random.sample(list(self.balances), 2)
        cents = random.randint(1, 100)
        self.balancer.must("POST", f"/accounts/{payer}/transfer", {"to": payee, "cents": cents})

        self.balances[payer] -= cents
        self.balances[payee] += cents

    def finish(self) -> None:
        """Nothing of the bank waits for a client."""

    def check(self, node: Member) -> None:
        for account, cents in self.balances.items():
            wait_for_json(node, f"/accounts/{account}/balance", cents)


class Shop:
    """Places orders, and pays or cancels them later. So one release continues the workflows that the other has begun."""

    STOCK = 1_000_000

    def __init__(self, balancer: Balancer) -> None:
        self.balancer = balancer
        # The stage that each order must reach. An order that is "reserved" waits for its client.
        self.stages: dict[str, str] = {}
        balancer.must("POST", "/stock/tea/add", {"count": self.STOCK})

    def orders_in(self, stage: str) -> list[str]:
        return [order for order, expected in self.stages.items() if expected == stage]

    def step(self) -> None:
        waiting = self.orders_in("reserved")
        if len(waiting) > 20:
            self.close(random.choice(waiting))
            return

        order = f"o{len(self.stages)}"
        self.balancer.must("POST", f"/orders/{order}/place", {"user": "ann", "item": "tea", "count": 1})
        self.stages[order] = "reserved"

        def is_reserved() -> bool:
            return bool(self.balancer.must("GET", f"/orders/{order}/show").json()["stage"] == "reserved")

        wait_until(f"{order} is reserved", is_reserved, pause=REST_SECONDS)

    def close(self, order: str) -> None:
        method, stage = random.choice([("pay", "shipped"), ("cancel", "cancelled")])
        self.balancer.must("POST", f"/orders/{order}/{method}", {})
        self.stages[order] = stage

    def finish(self) -> None:
        for order in self.orders_in("reserved"):
            self.close(order)

    def check(self, node: Member) -> None:
        wait_for_json(node, "/stock/tea/free", self.STOCK - len(self.orders_in("shipped")))

        def stages() -> dict[str, str]:
            return {order: node.json(f"/orders/{order}/show")["stage"] for order in self.stages}

        wait_until(f"all orders have their last stage at {node}", lambda: stages() == self.stages, pause=1)

        pages = [node.json("/orders/history?equal=ann")]
        while after := pages[-1]["next"]:
            pages.append(node.json(f"/orders/history?equal=ann&after={after}"))
        listed = [entry["key"] for page in pages for entry in page["entries"]]
        require(sorted(listed) == sorted(self.stages), f"the index of orders at {node} is wrong")
        require(not node.json("/orders/open")["entries"], f"{node} lists an order as open")


class Archive:
    """The service `backup --follow`."""

    process: subprocess.Popen[Any]

    def __init__(self, testbed: Testbed, nodes: list[Member]) -> None:
        self.testbed = testbed
        self.nodes = nodes
        self.directory = str(testbed.directory / "archive")

    def start(self, program: str) -> None:
        urls = ",".join(node.url for node in self.nodes)
        command = [program, "backup", self.directory, "--follow", "--node", urls]
        self.process = self.testbed.spawn(command, self.testbed.directory / "archive.log")
        self.catch_up()

    def stop(self) -> None:
        self.require_running()
        self.process.terminate()
        self.process.wait(PATIENCE_SECONDS)

    def require_running(self) -> None:
        require(self.process.poll() is None, f"the archive's service has ended with {self.process.returncode}")

    def spans(self) -> list[list[str]]:
        """Returns the first and the last second of each period that can be restored."""
        report = self.nodes[0].attempt("backup", self.directory, "--verify", "--json")
        if report.returncode:
            return []
        return json.loads(report.stdout).get("archive") or []

    def catch_up(self) -> None:
        now = time.strftime("%FT%TZ", time.gmtime())

        def covers_now() -> bool:
            self.require_running()
            return any(last > now for _, last in self.spans())

        wait_until("the archive has caught up", covers_now, PATIENCE_SECONDS, 0.5)


class Upgrade:
    """What the operator does while the load runs."""

    def __init__(self, nodes: list[Member], balancer: Balancer, load: Load[None], arguments: argparse.Namespace) -> None:
        self.nodes = nodes
        self.balancer = balancer
        self.load = load
        self.arguments = arguments

    @contextlib.contextmanager
    def down(self, node: Member) -> Iterator[None]:
        with self.balancer.without(node):
            code = node.stop()
            require(code == 0, f"{node} has stopped with {code}")
            yield
            node.start()

    def wait_safe(self) -> None:
        # The nodes of 0.2.0 cannot say whether the next one may stop.
        judges = [node for node in self.nodes if node.ask("GET", "/health/safe").status in (200, 503)]
        if judges:
            judges[0].run("wait", "safe", "--timeout", f"{PATIENCE_SECONDS}s")
        settle(self.nodes)

    def replace(self, node: Member, *, is_new: bool) -> None:
        print(f"{node} gets the {'new' if is_new else 'old'} release", flush=True)
        with self.down(node):
            node.is_new = is_new
            node.program = self.arguments.new if is_new else self.arguments.old
            self.load.go_on(STATE_SECONDS)

        self.wait_safe()
        self.load.go_on(STATE_SECONDS)

    def delete_around_outage(self, node: Member, bucket: Bucket, *, holds_hints: bool) -> None:
        """Deletes keys of which an older value stays on the disk of a stopped node, or in a hint for it."""
        print(f"{node} is down for a while", flush=True)
        stored = [bucket.create("?w=all") for _ in range(KEYS_OF_AN_OUTAGE)]

        with self.down(node):
            bucket.delete(stored)
            self.load.go_on(OUTAGE_SECONDS)
            hinted = [bucket.create() for _ in range(KEYS_OF_AN_OUTAGE)]
            if holds_hints:
                self.at_others(node, "handoff", "pause")

        bucket.delete(hinted)
        if holds_hints:
            self.outlast_tombstones()
            self.at_others(node, "handoff", "resume")
        self.wait_safe()

    def at_others(self, node: Member, *words: str) -> None:
        for other in self.nodes:
            if other is not node:
                other.run(*words)

    def outlast_tombstones(self) -> None:
        print("the mixed cluster serves for longer than it keeps tombstones", flush=True)
        self.load.go_on(TOMBSTONE_SECONDS + 5)

    def expire_tombstones(self, bucket: Bucket) -> None:
        """Stops a new node and then an old one, and checks the deletions of that time once their tombstones may be gone."""
        holds_hints = self.arguments.hold_hints
        self.delete_around_outage(self.nodes[0], bucket, holds_hints=False)
        self.delete_around_outage(self.nodes[-1], bucket, holds_hints=holds_hints)
        if not holds_hints:
            self.outlast_tombstones()

        for node in self.nodes:
            bucket.check(node)

    def run(self, bucket: Bucket) -> None:
        first, second, *others = self.nodes
        self.load.go_on(STATE_SECONDS)
        self.replace(first, is_new=True)
        self.replace(first, is_new=False)

        self.replace(first, is_new=True)
        self.replace(second, is_new=True)
        if not self.arguments.short:
            self.expire_tombstones(bucket)

        for node in others:
            self.replace(node, is_new=True)


def check_restore(testbed: Testbed, program: str, archive: Archive, entities: Client) -> None:
    archive.catch_up()
    archive.stop()
    spans = archive.spans()
    require(len(spans) == 1, f"the archive is damaged or has a gap; it covers {spans}")

    restored = Member(testbed, "restored", SETTINGS)
    restored.program = program
    restored.is_new = True
    restored.start()
    restored.run("restore", archive.directory)
    entities.check(restored)


def drill(testbed: Testbed, arguments: argparse.Namespace) -> None:
    nodes = [Member(testbed, f"n{number + 1}", SETTINGS) for number in range(NODES)]
    form(nodes)

    balancer = Balancer(nodes)
    entities = Bank(balancer) if Path(arguments.old).name == "bank" else Shop(balancer)
    senders = [Sender(balancer, user) for user in ("ann", "bob", "cy")]
    pollers = [Poller(balancer, sender) for sender in senders]
    clients: list[Client] = [entities, *senders, *pollers, Bucket(balancer, "busy")]
    outages = Bucket(balancer, "outages")

    archive = Archive(testbed, nodes)
    archive.start(arguments.old)

    with repeating([client.step for client in clients], REST_SECONDS) as load:
        Upgrade(nodes, balancer, load, arguments).run(outages)

        print("the archive's service gets the new release", flush=True)
        archive.stop()
        archive.start(arguments.new)
        load.finish()

    entities.finish()
    for node in nodes:
        for client in [*clients, outages]:
            client.check(node)
    check_restore(testbed, arguments.new, archive, entities)

    served = balancer.served
    print(f"old nodes have served {served['old']} requests, and new ones {served['new']}; none failed, and nothing was lost or revived")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("old", type=os.path.abspath, metavar="OLD")
    parser.add_argument("new", type=os.path.abspath, metavar="NEW")
    expiry = parser.add_mutually_exclusive_group()
    expiry.add_argument("--short", action="store_true", help="leave out the outages, and the minute in which tombstones expire")
    expiry.add_argument("--hold-hints", action="store_true", help="pause the hints of the second outage for that minute")

    arguments = parser.parse_args()
    if Path(arguments.old).name not in ("bank", "shop"):
        parser.error("OLD must be named bank or shop, because its name chooses the load of the entities")

    with Testbed(arguments.old, patience=PATIENCE_SECONDS) as testbed:
        drill(testbed, arguments)


if __name__ == "__main__":
    main()
