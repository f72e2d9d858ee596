#!/usr/bin/env python3
"""The archive of entities, under load. `ledger` is the bank of tests/entities, and `shop` the example.

bank, shop   three nodes with kills, a join and a damaged disk; then restores at random times
site         all nodes are killed, a standby behind a slow network takes over, and the clients move back
ring         the clients move from 12 partitions to 120
release      a release ruins one key in a hundred, and these are rolled back
"""

import argparse
import contextlib
import itertools
import json
import queue
import random
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

from nodes import (
    Failure,
    Load,
    Node,
    Testbed,
    form,
    kill_all,
    once,
    require,
    settle,
    wait_until,
)

OPENING, ACCOUNTS, KEYS = 1_000_000, 30, 3000
DELAY_SECONDS = 0.08
NAMES = itertools.count(1)
States = dict[tuple[str, str], Any]


def cluster(testbed: Testbed, size: int, ring_size: int, settings: tuple[str, ...] = ()) -> list[Node]:
    nodes = [Node(testbed, f"n{next(NAMES)}", [f"cluster.ring_size={ring_size}", *settings]) for _ in range(size)]
    form(nodes)
    return nodes


def utc(seconds: int) -> str:
    return time.strftime("%FT%TZ", time.gmtime(seconds))


def states(node: Node, *options: str) -> States:
    return {(line["entity"], line["key"]): line["state"] for line in map(json.loads, node.run("export", *options).splitlines())}


def delayed(node: Node) -> str:
    """Another URL of a node, with a delay in each direction."""

    def background(work: Callable[..., None], *arguments: object) -> None:
        threading.Thread(target=work, args=arguments, daemon=True).start()

    def receive(source: socket.socket, target: socket.socket) -> None:
        under_way: queue.Queue[tuple[float, bytes]] = queue.Queue(1000)
        background(deliver, under_way, target)
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                under_way.put((time.monotonic() + DELAY_SECONDS, data))
        under_way.put((0, b""))

    def deliver(under_way: queue.Queue[tuple[float, bytes]], target: socket.socket) -> None:
        with contextlib.suppress(OSError):
            for due, data in iter(under_way.get, (0, b"")):
                time.sleep(max(0, due - time.monotonic()))
                target.sendall(data)
            target.shutdown(socket.SHUT_RDWR)

    def accept() -> None:
        while True:
            with contextlib.suppress(OSError):
                ends = listener.accept()[0], socket.create_connection(("127.0.0.1", int(node.http.split(":")[1])))
                background(receive, *ends)
                background(receive, *reversed(ends))

    listener = socket.create_server(("127.0.0.1", 0))
    background(accept)
    return f"http://127.0.0.1:{listener.getsockname()[1]}"


class Archive:
    def __init__(self, testbed: Testbed, urls: list[str], path: str = "", options: tuple[str, ...] = ("--full-every", "25s")) -> None:
        self.testbed = testbed
        self.urls = urls
        self.path = path or f"{testbed.directory}/archive{next(NAMES)}"
        self.options = options

        self.process = self.serve("backup", urls, *options)
        self.first_second = self.next_second()

    def serve(self, command: str, urls: list[str], *options: str) -> subprocess.Popen[bytes]:
        words = [self.testbed.program, command, self.path, "--follow", "--node", ",".join(urls), *options]
        return self.testbed.spawn(words, self.testbed.directory / f"{command}.log")

    def interrupt(self, seconds: float) -> None:
        self.process.kill()
        time.sleep(seconds)
        self.process = self.serve("backup", self.urls, *self.options)

    def covered(self) -> list[list[str]]:
        done = subprocess.run([self.testbed.program, "backup", self.path, "--verify", "--json"], capture_output=True, check=False)
        return [] if done.returncode else list(json.loads(done.stdout)["archive"])

    def next_second(self) -> int:
        wait_until("the archive has begun", self.covered, 120, 0.3)
        second = int(time.time()) + 1
        wait_until("the archive goes on", lambda: any(end >= utc(second) for _, end in self.covered()), 120, 0.3)
        return second

    def feed(self, standby: list[Node], *options: str) -> None:
        self.serve("restore", [node.url for node in standby], *options)
        wait_until("the standby has caught up", lambda: standby[0].json("/admin/entities")["lags"]["standby_seconds"] in (0, 1), 120, 0.3)
        time.sleep(2)


class Bank:
    """Transfers keep the sum. Each client also counts its calls in an account of its own."""

    settings: tuple[str, ...] = ()

    def __init__(self, nodes: list[Node]) -> None:
        self.nodes, self.ended, self.longest = nodes, threading.Event(), 0.0
        # When a call began and ended, its key, and its reply.
        self.calls: list[tuple[float, float, str, Any]] = []
        self.prepare()

    def prepare(self) -> None:
        for number in range(ACCOUNTS):
            self.insist(f"/accounts/{number}/deposit", {"cents": OPENING})

    def insist(self, path: str, body: object, key: str = "") -> Any:
        begun, headers, nodes = time.time(), once(key or random.randbytes(12).hex()), self.nodes
        while time.time() < begun + 120:
            if not self.nodes:
                raise ConnectionError
            answer = random.choice(nodes).ask("POST", path, body, headers)
            if answer.status in (200, 409):
                self.longest = max(self.longest, time.time() - begun)
                return answer.json()
            require(not answer.arrived or answer.status in (503, 504), f"{path}: {answer}")
            time.sleep(0.02)
        raise Failure(f"{path} has no reply")

    def step(self, client: str) -> None:
        transfer = {"to": str(random.randrange(ACCOUNTS)), "cents": random.randrange(100)}
        self.insist(f"/accounts/{random.randrange(ACCOUNTS)}/transfer", transfer)
        begun = time.time()
        count = self.insist(f"/accounts/{client}/deposit", {"cents": 1})
        self.calls.append((begun, time.time(), client, count))

    def load(self, clients: int) -> Load[None]:
        def run(client: str) -> None:
            with contextlib.suppress(ConnectionError):
                while not self.ended.wait(0.01):
                    self.step(client)

        self.ended, self.calls, self.longest = threading.Event(), [], 0
        return Load([partial(run, f"client{next(NAMES)}") for _ in range(clients)], self.ended)

    def adds_up(self, found: States) -> bool:
        return bool(sum(found["accounts", str(number)]["cents"] for number in range(ACCOUNTS)) == ACCOUNTS * OPENING)

    def has(self, found: States, key: str, reply: Any) -> bool:
        return bool(found.get(("accounts", key), {"cents": 0})["cents"] >= reply)

    def check(self, node: Node, at: float) -> float:
        """Returns how long before that time the first missing call was acknowledged."""
        wait_until(f"the state of {utc(int(at))} adds up", lambda: self.adds_up(states(node)) and self.adds_up(states(node)), 60, 0.2)
        found = states(node)
        require(not any(begun > at and self.has(found, key, reply) for begun, _, key, reply in self.calls), "it has later calls")
        return at - min([at] + [ended for _, ended, key, reply in self.calls if not self.has(found, key, reply)])


class Shop(Bank):
    settings = ("module.shop.pay_within_seconds=2",)

    def prepare(self) -> None:
        self.insist("/stock/tea/add", {"count": OPENING})

    def step(self, client: str) -> None:
        begun, order = time.time(), str(next(NAMES))
        self.insist(f"/orders/{order}/place", {"user": client, "item": "tea", "count": 1})
        self.calls.append((begun, time.time(), order, None))
        time.sleep(0.05)
        self.insist(f"/orders/{order}/{random.choice(['pay', 'pay', 'cancel'])}", {})

    def adds_up(self, found: States) -> bool:
        stages = [state["stage"] for (entity, _), state in found.items() if entity == "orders"]
        have_ended = set(stages) <= {"shipped", "expired", "cancelled"}
        return have_ended and found["stock", "tea"] == {"free": OPENING - stages.count("shipped"), "reserved": {}}

    def has(self, found: States, key: str, reply: Any) -> bool:
        return ("orders", key) in found


def damage_journal(node: Node) -> None:
    path = max(node.data.glob("store/*.wal"), key=lambda path: path.stat().st_mtime)
    with path.open("r+b") as file:
        file.seek(len(file.read().rstrip(b"\0")) // 2)
        file.write(b"damaged")


def restores(testbed: Testbed, kind: type[Bank], options: argparse.Namespace) -> None:
    nodes = cluster(testbed, 3, 12, kind.settings)
    clients = kind(nodes)
    archive = Archive(testbed, [node.url for node in nodes])
    with clients.load(options.clients):
        for node in nodes:
            time.sleep(2)
            node.kill()
            archive.interrupt(random.uniform(1, 4))
            node.start()

        joining = Node(testbed, "joining", nodes[0].settings, nodes[0])
        joining.start()
        nodes[0].commit(1)
        settle([*nodes, joining])

        nodes[1].kill()
        damage_journal(nodes[1])
        nodes[1].start()
        settle(nodes)
        time.sleep(max(5, archive.first_second + options.restores - time.time()))
        seconds = range(archive.first_second, archive.next_second())
    require("damage" in nodes[1].log.read_text(), "the damage was not noticed")
    require(len(archive.covered()) == 1, f"the archive has gaps: {archive.covered()}")
    kill_all([*nodes, joining])

    for at in random.sample(seconds, options.restores):
        [node] = cluster(testbed, 1, random.choice([8, 12, 30]), kind.settings)
        node.run("restore", archive.path, "--at", utc(at))
        require(not (lost := clients.check(node, at)), f"{lost} s before {utc(at)} are missing")
        node.kill()
    print(f"{options.restores} of {len(seconds)} seconds were restored exactly; {2 * len(clients.calls)} calls")


def move(testbed: Testbed, bank: Bank, new: list[Node], urls: list[str], options: argparse.Namespace) -> None:
    old, repeated = bank.nodes, ("/accounts/repeated/deposit", {"cents": 1}, str(next(NAMES)))
    Archive(testbed, urls).feed(new, "--finish")
    bank.nodes = old + new
    with bank.load(options.clients):
        time.sleep(5 + random.random())
        reply = bank.insist(*repeated)
        old[0].run("entities", "close")
        time.sleep(6)

    require(bank.insist(*repeated) == reply, "an idempotency key is forgotten")
    require(not bank.check(new[0], time.time()), "a call is lost")
    require(sum({key: count for _, _, key, count in bank.calls}.values()) == len(bank.calls), "a call is doubled")
    print(f"moved under {2 * len(bank.calls)} calls; the longest took {bank.longest:.1f} s")
    require(options.untimed or bank.longest <= 5, "that is too long")


def site(testbed: Testbed, options: argparse.Namespace) -> None:
    east, west = cluster(testbed, 3, 12), cluster(testbed, 3, 24)
    bank = Bank(east)
    archive = Archive(testbed, list(map(delayed, east)))
    with bank.load(options.clients):
        archive.feed(west)
        require("is a standby" in west[0].run("wait", "archived"), "a deploy of a standby would not end")
        west[0].kill()
        time.sleep(2)
        west[0].start()
        with east[0].paused():
            paused_at = time.time()
            archive.next_second()
            print(f"the archive goes on {time.time() - paused_at:.1f} s after its node has frozen")
        time.sleep(5 + random.random())
        kill_all(east)
        killed_at, bank.nodes = time.time(), []

    begun, bank.nodes = time.time(), west
    print(west[1].run("restore", archive.path, "--finish"), end="")
    bank.insist("/accounts/0/deposit", {"cents": 0})
    took, lost = time.time() - begun, bank.check(west[0], killed_at)
    print(f"the standby serves after {took:.1f} s, and lacks {lost:.1f} s")
    require(options.untimed or (took <= 10 and lost <= 3), "that is too much")
    move(testbed, bank, cluster(testbed, 3, 12), list(map(delayed, west)), options)


def ring(testbed: Testbed, options: argparse.Namespace) -> None:
    old = cluster(testbed, 3, 12)
    move(testbed, Bank(old), cluster(testbed, 3, 120), [node.url for node in old], options)


def release(testbed: Testbed, options: argparse.Namespace) -> None:
    nodes = cluster(testbed, 3, 12)
    bank, keys = Bank(nodes), [f"k{number}" for number in range(KEYS)]
    archive, ruined = Archive(testbed, [node.url for node in nodes]), keys[::100]

    def deposit(version: str, keys: list[str]) -> None:
        for node in nodes:
            node.stop()
            node.own_environment["LEDGER_VERSION"] = version
            node.start()
        with ThreadPoolExecutor(options.clients) as pool:
            list(pool.map(lambda key: bank.insist(f"/accounts/{key}/deposit", {"cents": 1}), keys))

    # The bank cannot read what the wallets have written.
    deposit("", keys)
    at = archive.next_second()
    deposit("wallets", ruined)
    deposit("", [key for key in keys if key not in ruined])
    with bank.load(options.clients):
        print(nodes[0].run("restore", archive.path, "--rollback", "--yes", "--at", utc(at), *(f"--only=entity:accounts/{key}" for key in ruined)))

    found = states(nodes[0])
    require(all(found["accounts", key]["cents"] == (1 if key in ruined else 2) for key in keys), "a key is wrong")
    require(not bank.check(nodes[0], time.time()), "a later call is lost")


def main() -> None:
    parts: dict[str, Callable[[Testbed, argparse.Namespace], None]] = {
        "bank": lambda testbed, options: restores(testbed, Bank, options),
        "shop": lambda testbed, options: restores(testbed, Shop, options),
        "site": site,
        "ring": ring,
        "release": release,
    }
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("ledger")
    parser.add_argument("shop")
    parser.add_argument("parts", nargs="*", default=list(parts))
    parser.add_argument("--restores", type=int, default=50, help="for the bank, and for the shop")
    parser.add_argument("--clients", type=int, default=16)
    parser.add_argument("--untimed", action="store_true", help="only print the times, on a busy machine")
    options = parser.parse_args()

    for part in options.parts:
        print(f"== {part}", flush=True)
        with Testbed(options.shop if part == "shop" else options.ledger, patience=180) as testbed:
            parts[part](testbed, options)


if __name__ == "__main__":
    main()
