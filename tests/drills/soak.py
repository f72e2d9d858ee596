#!/usr/bin/env python3
"""A month of the shop and chat on three secured nodes, in 45 minutes. Needs Linux with glibc, cc, and an idle machine.

The program is a release build of examples/shop.rs with `--features entities`, which has chat too. At the default size,
TMPDIR needs 20 GB.

First each user's log is filled to the number of messages that retention keeps, so each later message replaces one.
Then clients with TLS and a token send and read messages, and place, list, pay, cancel and abandon orders. They keep a
fixed rate, and a latency counts from when the operation was due. About every 20 seconds, all clocks jump ahead.

CPU time for an operation, p99 and memory must be about the same in the last tenth as in the second, and the size of
each data directory must follow the live data.

The monotonic clock keeps its pace, or every request would time out. So work that it schedules does not come sooner.
"""

import argparse
import base64
import contextlib
import ctypes
import datetime
import json
import math
import mmap
import os
import random
import shutil
import ssl
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from nodes import (
    Answer,
    Connection,
    Failure,
    Node,
    Testbed,
    cpu_seconds,
    create_certificates,
    form,
    memory_bytes,
    once,
    require,
    wait_until,
)

GROWTH_MAX = 1.3
# A data directory may have twice the live data, and room for journals and Raft logs.
DISK_FACTOR_MAX, DISK_SPARE_BYTES = 2, 512 * 2**20
# An order stays for ever. Its size is an allowance for its state, its term in the history, and its receipts.
MESSAGE_BYTES, ORDER_BYTES, KEPT_MESSAGES = 8000, 500, 100
CLIENTS, ITEMS, STEP_SECONDS, DAY_SECONDS, PATIENCE_SECONDS = 24, 50, 20, 24 * 3600, 120
READ_MESSAGES = 5
MODULES = ["shop", "chat"]


class Clock:
    """The time of day of all nodes."""

    def __init__(self, directory: Path) -> None:
        library, shared = directory / "soak.so", directory / "clock"
        source = Path(__file__).with_name("soak.c")
        subprocess.run(["cc", "-O2", "-shared", "-fPIC", source, "-o", library, "-ldl"], check=True)
        self.environment = {"LD_PRELOAD": str(library), "DRILL_CLOCK": str(shared)}

        # `struct.pack_into` clears the bytes first, so a node could see its clock go back.
        with shared.open("w+b") as file:
            file.truncate(ctypes.sizeof(ctypes.c_int64))
            self.ahead_seconds = ctypes.c_int64.from_buffer(mmap.mmap(file.fileno(), 0))

    def advance(self, seconds: float) -> None:
        self.ahead_seconds.value += math.ceil(seconds)


def text() -> str:
    """A message that the store cannot compress."""
    return base64.b64encode(random.randbytes(MESSAGE_BYTES * 3 // 4)).decode()


def bytes_in(directory: Path) -> int:
    total = 0
    for folder, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                total += Path(folder, name).stat().st_blocks * 512
    return total


def table_bytes(nodes: Sequence[Node]) -> int:
    """At the node that has the least."""
    return min(bytes_in(node.data / "store/keyspaces") for node in nodes)


class Client:
    def __init__(self, name: str, connection: Connection, token: str, users: int, modules: Sequence[str]) -> None:
        self.name, self.connection, self.users, self.modules = name, connection, users, modules
        self.login = {"authorization": f"Bearer {token}"}
        self.done, self.orders, self.retries = 0, 0, 0

        mixes: dict[str, list[Callable[[], None]]] = {
            "shop": [self.end_order, self.place_order, self.list_orders],
            "chat": [self.send] * 6 + [self.read],
        }
        self.mix = [operation for module in modules for operation in mixes[module]]
        random.shuffle(self.mix)

    def insist(self, path: str, body: object = None, key: str | None = None, may_decline: bool = False) -> Answer:
        deadline = time.monotonic() + PATIENCE_SECONDS
        while True:
            answer = self.connection.ask("GET" if body is None else "POST", path, body, self.login | once(key))
            if answer.ok or (may_decline and answer.status == 409):
                return answer

            require(answer.status in (503, 504) and time.monotonic() < deadline, f"{path}: {answer}")
            self.retries += 1
            time.sleep(0.1)

    def user(self) -> str:
        return f"u{random.randrange(self.users)}"

    def send(self) -> None:
        self.insist(f"/chat/users/{self.user()}/messages", {"text": text()})

    def read(self) -> None:
        self.require_messages(self.user(), READ_MESSAGES)

    def require_messages(self, user: str, count: int) -> None:
        """A page is short if only one of its replicas has expired messages yet, so this follows `next`."""
        after = ""
        while count > 0:
            page = self.insist(f"/chat/users/{user}/messages?limit={count}{after}").json()
            count -= len(page["messages"])
            require(count <= 0 or page["next"], f"{user} lacks {count} messages")
            after = f"&after={page['next']}"

    def last_order(self) -> str:
        return f"/orders/{self.name}-{self.orders}"

    def place_order(self) -> None:
        self.orders += 1
        order = {"user": self.user(), "item": f"item{random.randrange(ITEMS)}", "count": 1}
        self.insist(f"{self.last_order()}/place", order, f"place-{self.orders}")

    def end_order(self) -> None:
        """Every tenth order is only looked at, and expires at the next jump of the clocks."""
        if self.orders % 10 == 0:
            self.insist(f"{self.last_order()}/show")
        else:
            end = random.choice(["pay", "pay", "cancel"])
            self.insist(f"{self.last_order()}/{end}", {}, f"end-{self.orders}", may_decline=True)

    def list_orders(self) -> None:
        self.insist("/orders/open?limit=20")

    def run(self, moments: Sequence[float]) -> list[float]:
        """Begins an operation at each of these moments, and returns the latencies."""
        latencies = []
        for due in moments:
            time.sleep(max(due - time.monotonic(), 0))
            self.mix[self.done % len(self.mix)]()
            self.done += 1
            latencies.append(time.monotonic() - due)
        return latencies

    def time_of_cluster(self) -> float:
        """The time that a new order or message gets."""
        if "shop" in self.modules:
            self.place_order()
            return float(self.insist(f"{self.last_order()}/show").json()["placed_ms"]) / 1000

        self.insist("/chat/users/clock/messages", {"text": "now"})
        (message,) = self.insist("/chat/users/clock/messages?before=end&limit=1").json()["messages"]
        return datetime.datetime.fromisoformat(message["sent_at"]).timestamp()


class Tenth(NamedTuple):
    """CPU time is that of all nodes. Memory and disk are of the largest node, as medians over the steps."""

    cpu_us: float
    p99_ms: float
    memory: float
    disk: float
    live: int

    def __str__(self) -> str:
        return (
            f"{self.cpu_us:.0f} µs of CPU, p99 {self.p99_ms:.1f} ms, {self.memory / 1e6:.0f} MB of memory, "
            f"{self.disk / 1e6:.0f} MB on disk for {self.live / 1e6:.0f} MB of live data"
        )


class Soak:
    def __init__(self, testbed: Testbed, arguments: argparse.Namespace) -> None:
        self.arguments, self.modules = arguments, [arguments.only] if arguments.only else MODULES
        self.clock, self.pool = Clock(testbed.directory), testbed.enter_context(ThreadPoolExecutor(CLIENTS))
        self.clients: list[Client] = []
        self.users, self.chat_bytes = 0, 0

        settings = [f"cluster.ring_size={arguments.ring_size}"]
        if "chat" in self.modules:
            settings += [f"chat.retention.count={KEPT_MESSAGES}", "kv.pb_enabled=false"]

        hosts = dict.fromkeys(("n1", "n2", "n3"), "127.0.0.1")
        self.certificates = create_certificates(testbed, "certificates", hosts)
        self.nodes = [Node(testbed, name, settings, certificates=self.certificates) for name in hosts]
        for node in self.nodes:
            node.own_environment = self.clock.environment

    def fill_log(self, user: int) -> None:
        messages = [{"user": f"u{user}", "text": text()} for _ in range(KEPT_MESSAGES)]
        node = self.nodes[user % len(self.nodes)]

        def is_stored() -> bool:
            nonlocal messages
            results = node.must("POST", "/chat/messages?w=all", {"messages": messages}).json()["results"]
            messages = [message for message, result in zip(messages, results, strict=True) if result["status"] != 201]
            return not messages

        wait_until(f"the messages of u{user} are stored", is_stored, PATIENCE_SECONDS, 1)

    def fill_chat(self) -> None:
        wanted = self.arguments.gigabytes * 1e9
        while self.chat_bytes < wanted or table_bytes(self.nodes) < wanted:
            require(self.chat_bytes < 2 * wanted + DISK_SPARE_BYTES, "the tables do not grow")
            self.fill_log(self.users)
            self.users += 1
            self.chat_bytes += KEPT_MESSAGES * MESSAGE_BYTES
        print(f"{self.users} users; each node has at least {table_bytes(self.nodes) / 1e6:.0f} MB of tables")

    def log_in(self) -> None:
        token = json.loads(self.nodes[0].run("user", "add", "soak", "--role", "writer", "--token", "--json"))["token"]
        tls = ssl.create_default_context(cafile=self.certificates / "operator/authority.pem")
        for number in range(CLIENTS):
            connection = Connection(self.nodes[number % len(self.nodes)].url, tls=tls)
            self.clients.append(Client(f"c{number}", connection, token, self.users or CLIENTS, self.modules))

        def is_known() -> bool:
            return all("soak" in node.run("user", "list") for node in self.nodes)

        wait_until("all nodes know the user", is_known, pause=0.5)

    def prepare(self) -> None:
        form(self.nodes)
        if "chat" in self.modules:
            self.fill_chat()

        self.log_in()
        if "shop" in self.modules:
            for item in range(ITEMS):
                self.clients[0].insist(f"/stock/item{item}/add", {"count": 10**9}, "stock")

    def step(self, seconds: float) -> list[float]:
        begun, rate = time.monotonic(), self.arguments.rate
        moments = [begun + number / rate for number in range(max(round(seconds * rate), CLIENTS))]
        results = self.pool.map(Client.run, self.clients, (moments[first::CLIENTS] for first in range(CLIENTS)))
        return [latency for latencies in results for latency in latencies]

    def tenth(self) -> Tenth:
        seconds = self.arguments.minutes * 60 / 10
        steps, pids = math.ceil(seconds / STEP_SECONDS), [node.process.pid for node in self.nodes]
        before = sum(map(cpu_seconds, pids))

        latencies, memory, disk = [], [], []
        for _ in range(steps):
            self.clock.advance(self.arguments.days * DAY_SECONDS / 10 / steps)
            latencies += self.step(seconds / steps)
            memory.append(max(map(memory_bytes, pids)))
            disk.append(max(bytes_in(node.data) for node in self.nodes))

        return Tenth(
            cpu_us=(sum(map(cpu_seconds, pids)) - before) / len(latencies) * 1e6,
            p99_ms=statistics.quantiles(latencies, n=100, method="inclusive")[-1] * 1000,
            memory=statistics.median(memory),
            disk=statistics.median(disk),
            live=self.chat_bytes + ORDER_BYTES * sum(client.orders for client in self.clients),
        )

    def run(self) -> list[Tenth]:
        begun, tenths = time.time(), []
        for number in range(1, 11):
            tenths.append(self.tenth())
            print(f"tenth {number}: {tenths[-1]}", flush=True)

        end = begun + self.arguments.days * DAY_SECONDS
        wait_until("the nodes follow their clocks", lambda: self.clients[0].time_of_cluster() >= end, pause=1)
        for user in range(self.users):
            self.clients[user % CLIENTS].require_messages(f"u{user}", KEPT_MESSAGES)

        done, retries = sum(client.done for client in self.clients), sum(client.retries for client in self.clients)
        print(f"{done} operations in {self.arguments.days:g} days, with {retries} retries after 503 or 504")
        return tenths


def broken_limits(tenths: Sequence[Tenth]) -> list[str]:
    second, last = tenths[1], tenths[-1]
    growth = {
        "CPU": last.cpu_us / second.cpu_us,
        "p99": last.p99_ms / second.p99_ms,
        "memory": last.memory / second.memory,
    }
    for name, factor in growth.items():
        print(f"{name}: {factor:.2f} times that of the second tenth (limit {GROWTH_MAX})")

    share = max(tenth.disk / (DISK_FACTOR_MAX * tenth.live + DISK_SPARE_BYTES) for tenth in tenths[1:])
    print(f"disk: up to {share:.0%} of {DISK_FACTOR_MAX} times the live data plus {DISK_SPARE_BYTES >> 20} MiB")
    return [name for name, factor in growth.items() if factor > GROWTH_MAX] + (["disk"] if share > 1 else [])


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=os.path.abspath)
    parser.add_argument("--minutes", type=float, default=45, help="of load, after the tables are filled")
    parser.add_argument("--gigabytes", type=float, default=2, help="of tables on each node")
    parser.add_argument("--days", type=float, default=30, help="that the clocks pass")
    parser.add_argument("--rate", type=int, default=300, help="operations a second")
    parser.add_argument("--ring-size", type=int, default=60)
    parser.add_argument("--only", choices=MODULES, help="to find out which one ages; only chat fills the tables")

    arguments = parser.parse_args()
    if min(arguments.minutes, arguments.gigabytes, arguments.rate) <= 0:
        parser.error("--minutes, --gigabytes and --rate must be above 0")
    if not 0 <= arguments.days <= 300:
        parser.error("--days is 0 to 300, because the certificates last a year")
    if not shutil.which(arguments.program):
        parser.error(f"{arguments.program} is not a program")
    return arguments


def main() -> None:
    arguments = parse_arguments()
    try:
        with Testbed(arguments.program, patience=PATIENCE_SECONDS) as testbed:
            soak = Soak(testbed, arguments)
            soak.prepare()
            tenths = soak.run()
    except (Failure, subprocess.SubprocessError) as error:
        sys.exit(f"failed: {error}")

    if broken := broken_limits(tenths):
        sys.exit(f"failed: {', '.join(broken)}")
    print("all holds")


if __name__ == "__main__":
    main()
