#!/usr/bin/env python3
"""Measures a deploy of the second version of tests/entities/tickets.rs. Needs GNU time, and a release build of `ledger`.

check    `entities check` takes at most twice the CPU of `export`, and at most 1.3 times its memory for a tenth of the keys.
migrate  A large key serves while it is migrated and its leader is killed. The p99 of its neighbours at most doubles.
rolling  A rolling deploy under steps of four seconds runs none of them twice, and fails no call.

A write of the large key begins its migration, so the window for comparison comes afterwards. It has the same load and
the same kill. The failover lasts from the kill until `wait safe` ends. It is printed apart and left out of the judged
p99, because the election would hide all else. Latencies count from the time at which a call was due.
"""

import argparse
import collections
import contextlib
import dataclasses
import gc
import itertools
import json
import math
import os
import random
import resource
import socket
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from nodes import (
    Answer,
    Connection,
    Node,
    Testbed,
    cpu_seconds,
    require,
    settle,
    start_cluster,
    wait_until,
)

FIRST, SECOND = "first-tickets", "second-tickets"
CPU_RATIO_MAX, MEMORY_RATIO_MAX, P99_RATIO_MAX = 2, 1.3, 2
PATIENCE_SECONDS, STEP_SECONDS = 180, 4
FILL_CONNECTIONS, PIPELINED = 256, 16
SALES_OF_A_WRITE, SALES_OF_A_READ = 50_000, 5000
LARGE, NEIGHBOURS = "gala", 20
SAME_GROUP, OTHER_GROUPS = "neighbours in its group", "neighbours in other groups"
READS, WRITES = "reads of the large key", "writes of the large key"

# The kind of a call, its path, and the body of a write.
Request = tuple[str, str, object]
Verdicts = Iterator[tuple[bool, str]]


@dataclasses.dataclass
class Call:
    kind: str
    due_at: float
    ended_at: float
    answer: Answer


def percentile_ms(calls: Sequence[Call], share: float) -> float:
    seconds = sorted(call.ended_at - call.due_at for call in calls)
    return 1000 * seconds[math.ceil(share * len(seconds)) - 1] if seconds else math.nan


def summary(calls: Sequence[Call]) -> str:
    median, p99, longest = (percentile_ms(calls, share) for share in (0.5, 0.99, 1))
    failed = sum(not call.answer.ok for call in calls)
    return f"{len(calls)} calls, {failed} failed, p50 {median:.1f} ms, p99 {p99:.1f} ms, longest {longest:.0f} ms"


def failures(calls: Sequence[Call]) -> str:
    failed = [call for call in calls if not call.answer.ok]
    return f"{len(failed)} of {len(calls)} calls failed" + "".join(f"\n  {call.kind}: {call.answer}" for call in failed[:3])


class Load:
    """Sends calls at a fixed rate, however long their answers take. It never repeats one."""

    def __init__(self, nodes: Sequence[Node], rate: float, request: Callable[[int], Request]) -> None:
        self.nodes, self.rate, self.request = list(nodes), rate, request
        self.lock, self.ended = threading.Lock(), threading.Event()
        self.idle: dict[Node, list[Connection]] = {node: [] for node in nodes}
        self.busy: collections.Counter[Node] = collections.Counter()
        self.calls: list[Call] = []

    def call(self, number: int, due_at: float) -> Call:
        kind, path, body = self.request(number)
        with self.lock:
            node = random.choice(self.nodes)
            connection = self.idle[node].pop() if self.idle[node] else Connection(node.url)
            self.busy[node] += 1

        answer = connection.fresh().ask("GET" if body is None else "POST", path, body)
        with self.lock:
            self.idle[node].append(connection)
            self.busy[node] -= 1
        return Call(kind, due_at, time.monotonic(), answer)

    def send(self, pool: ThreadPoolExecutor) -> list[Future[Call]]:
        tasks: list[Future[Call]] = []
        due_at = time.monotonic()
        while not self.ended.wait(due_at - time.monotonic()):
            tasks.append(pool.submit(self.call, len(tasks), due_at))
            due_at += 1 / self.rate
        return tasks

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        with ThreadPoolExecutor(256) as pool:
            sending = pool.submit(self.send, pool)
            try:
                yield
            finally:
                self.ended.set()
            self.calls = [task.result() for task in sending.result()]

        for connection in itertools.chain(*self.idle.values()):
            connection.close()

    @contextlib.contextmanager
    def avoiding(self, node: Node) -> Iterator[None]:
        with self.lock:
            self.nodes.remove(node)
        wait_until(f"{node.name} has answered its calls", lambda: not self.busy[node])
        yield
        with self.lock:
            self.nodes.append(node)


def wait_safe(node: Node) -> None:
    node.run("wait", "safe", "--timeout", f"{PATIENCE_SECONDS}s")


def start_nodes(testbed: Testbed, size: int, options: argparse.Namespace) -> list[Node]:
    nodes = start_cluster(testbed, size, [f"cluster.ring_size={options.ring_size}", *options.set])
    # The first call creates the groups.
    wait_until("the first call", lambda: nodes[0].ask("POST", "/shows/0/set_price", {"cents": 1}).ok)
    if size > 1:
        wait_safe(nodes[0])
    return nodes


def start_second_version(node: Node) -> None:
    node.environment["LEDGER_VERSION"] = SECOND
    node.start()
    wait_safe(node)


def filling_request(node: Node, key: int) -> str:
    path, body = (f"/seats/{key}/set_price", f'{{"cents":{key}}}') if key % 10 else (f"/shows/{key}/sell", '{"count":3}')
    return f"POST {path} HTTP/1.1\r\nhost: {node.http}\r\ncontent-type: application/json\r\ncontent-length: {len(body)}\r\n\r\n{body}"


def fill(node: Node, keys: range) -> None:
    """Pipelines its requests, because `Connection` would take more CPU than the node."""
    host, port = node.http.split(":")

    def write(share: range) -> None:
        with socket.create_connection((host, int(port)), PATIENCE_SECONDS) as connection, connection.makefile("rb") as answers:
            for first in range(0, len(share), PIPELINED):
                batch = share[first : first + PIPELINED]
                connection.sendall("".join(filling_request(node, key) for key in batch).encode())

                for key in batch:
                    status, length = answers.readline(), 0
                    while line := answers.readline().strip():
                        if line.startswith(b"content-length:"):
                            length = int(line.split(b":")[1])
                    body = answers.read(length)
                    require(status.startswith(b"HTTP/1.1 200"), f"key {key}: {status!r} {body!r}")

    with ThreadPoolExecutor(FILL_CONNECTIONS) as pool:
        list(pool.map(write, (keys[first::FILL_CONNECTIONS] for first in range(FILL_CONNECTIONS))))


@dataclasses.dataclass
class Cost:
    seconds: float
    node_seconds: float
    megabytes: float

    def __str__(self) -> str:
        at_node = f" and {self.node_seconds:.2f} s at the node" if self.node_seconds else ""
        return f"{self.seconds:.2f} s of CPU{at_node}, {self.megabytes:.1f} MB"


def children_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def measure(node: Node, words: Sequence[str], repeats: int) -> tuple[Cost, bytes]:
    """Returns the medians and the output. The peak of a direct child would include the memory of Python."""
    testbed = node.testbed
    output, peak = testbed.directory / "output", testbed.directory / "peak"
    command = ["time", "--format=%M", f"--output={peak}", node.program, *words]

    figures = []
    for _ in range(repeats):
        before, node_before = children_seconds(), cpu_seconds(node.process.pid)
        with output.open("wb") as file:
            process = testbed.spawn(command, stdout=file, stderr=subprocess.PIPE, env=node.environment | {"LEDGER_VERSION": SECOND})
            _, errors = process.communicate(timeout=Node.command_seconds)
        node_seconds = cpu_seconds(node.process.pid) - node_before if "--node" in words else 0

        require(not process.returncode, f"`{' '.join(words)}`: {output.read_bytes()[:2000]!r} {errors!r}")
        figures.append((children_seconds() - before, node_seconds, int(peak.read_text()) * 1024 / 1e6))
    return Cost(*map(statistics.median, zip(*figures))), output.read_bytes()


def check(testbed: Testbed, options: argparse.Namespace) -> Verdicts:
    [node] = start_nodes(testbed, 1, options)
    peaks: dict[str, list[float]] = collections.defaultdict(list)

    for filled, keys in itertools.pairwise([0, options.keys // 10, options.keys]):
        begun_at, backups = time.monotonic(), str(testbed.directory / f"backups-{keys}")
        fill(node, range(filled, keys))
        node.run("backup", backups)
        print(f"{keys} keys, filled and backed up in {time.monotonic() - begun_at:.0f} s", flush=True)

        for source, words in {"a backup": ["--from", backups], "the node": ["--node", node.url]}.items():
            checking, report = measure(node, ["entities", "check", "--json", *words], options.repeats)
            exporting, lines = measure(node, ["export", *words], options.repeats)
            counts = [json.loads(report)["checked"]["keys"], lines.count(b"\n")]
            require(counts == [keys, keys], f"the check and the export have {counts} of {keys} keys")
            print(f"  from {source}: check {checking}; export {exporting}", flush=True)
            peaks[source].append(checking.megabytes)

            alone = checking.seconds / exporting.seconds
            in_all = (checking.seconds + checking.node_seconds) / (exporting.seconds + exporting.node_seconds)
            ratios = f"{alone:.2f} times the CPU of an export" + (f", {in_all:.2f} with the node's" if "--node" in words else "")
            yield max(alone, in_all) <= CPU_RATIO_MAX, f"{keys} keys from {source}: {ratios} (at most {CPU_RATIO_MAX})"

    for source, (small, large) in peaks.items():
        ratio = large / small
        yield ratio <= MEMORY_RATIO_MAX, f"ten times the keys from {source}: {ratio:.2f} times the memory (at most {MEMORY_RATIO_MAX})"


@dataclasses.dataclass
class Window:
    seconds: float
    steady: list[Call]
    failover: list[Call]


def of_kind(kind: str, calls: Sequence[Call]) -> list[Call]:
    return [call for call in calls if call.kind == kind]


def shown(node: Node, key: str) -> Any:
    return node.json(f"/admin/backup/entities/key?entity=shows&key={key}")


class Migration:
    def __init__(self, nodes: list[Node], options: argparse.Namespace) -> None:
        self.nodes, self.options, self.first = nodes, options, nodes[0]
        self.neighbours: dict[str, list[str]] = {SAME_GROUP: [], OTHER_GROUPS: []}

        group, keys = shown(self.first, LARGE)["group"], map(str, itertools.count())
        while min(map(len, self.neighbours.values())) < NEIGHBOURS:
            key = next(keys)
            self.first.must("POST", f"/shows/{key}/set_price", {"cents": 1})
            self.neighbours[SAME_GROUP if shown(self.first, key)["group"] == group else OTHER_GROUPS].append(key)

    def request(self, number: int) -> Request:
        [kind] = random.choices([SAME_GROUP, OTHER_GROUPS, READS, WRITES], [4, 4, 1, 1])
        if kind == READS:
            return kind, f"/shows/{LARGE}/wrong_sales?first={random.randrange(self.options.elements)}&count=20", None
        if kind == WRITES:
            return kind, f"/shows/{LARGE}/sell", {"count": 1}
        return kind, f"/shows/{random.choice(self.neighbours[kind])}/set_price", {"cents": number}

    def elements_left(self) -> int:
        status = self.first.json("/admin/backup/entities/migration?entity=shows")
        require(not status["keys_failed"], f"the migration has failed: {status}")
        # A key has no count before its first step.
        return int(status["elements_left"] or self.options.elements) if status["keys_underway"] else 0

    def window(self, name: str, seconds: float = 0) -> Window:
        """Lasts for these seconds and a failover, or else until the migration ends. Both ask for its progress."""
        load, begun_at = Load(self.nodes, self.options.rate, self.request), time.monotonic()

        def pass_half(left: int) -> None:
            until = time.monotonic() + seconds / 2
            wait_until(f"{left} elements are left", lambda: self.elements_left() <= left and time.monotonic() >= until, 900, 1)

        with load.running():
            pass_half(self.options.elements // 2)
            leader = {node.name: node for node in self.nodes}[shown(self.first, LARGE)["leader"]]
            with load.avoiding(leader):
                left = self.elements_left()
                require(seconds or left, "the migration has ended before the kill; raise --elements")
                killed_at = time.monotonic()
                leader.kill()

                wait_until("another node leads", lambda: load.nodes[0].ask("GET", f"/shows/{LARGE}/charged").ok)
                serves_at = time.monotonic()
                start_second_version(leader)
            safe_at = time.monotonic()
            pass_half(0)

        window = Window(time.monotonic() - begun_at, [], [])
        for call in load.calls:
            (window.failover if call.ended_at >= killed_at and call.due_at <= safe_at else window.steady).append(call)

        print(f"{name}: {window.seconds:.1f} s; {leader.name} was killed with {left} elements left")
        print(f"  the key served again after {serves_at - killed_at:.1f} s, and the failover took {safe_at - killed_at:.1f} s")
        for period, calls in {"steady": window.steady, "failover": window.failover}.items():
            for kind in (SAME_GROUP, OTHER_GROUPS, READS, WRITES):
                print(f"  {period:9}{kind:28}{summary(of_kind(kind, calls))}", flush=True)
        return window

    def verify(self, calls: Sequence[Call]) -> Verdicts:
        wrong = sum(call.answer.json() for call in of_kind(READS, calls) if call.answer.ok)
        yield not wrong, f"the reads under load saw {wrong} wrong elements"

        sold = self.first.must("POST", f"/shows/{LARGE}/sell", {"count": 0}).json()
        writes, added = of_kind(WRITES, calls), sold - self.options.elements
        acknowledged = sum(call.answer.ok for call in writes)
        yield acknowledged <= added <= len(writes), f"{added} elements were added by {len(writes)} writes, {acknowledged} acknowledged"

        pages = range(0, sold, SALES_OF_A_READ)
        wrong = sum(self.first.json(f"/shows/{LARGE}/wrong_sales?first={first}&count={SALES_OF_A_READ}") for first in pages)
        # A read converts what the migration has left, and does not notice a missing element.
        report = json.loads(self.first.run("entities", "check", "--json"))
        stored, outdated = report["checked"]["elements"], sum(entity["outdated_keys"] for entity in report["entities"])
        yield (stored, wrong, outdated) == (sold, 0, 0), f"{stored} of {sold} elements are stored, {wrong} wrong; {outdated} keys outdated"


def migrate(testbed: Testbed, options: argparse.Namespace) -> Verdicts:
    nodes = start_nodes(testbed, 3, options)
    for sold in range(0, options.elements - 1, SALES_OF_A_WRITE):
        nodes[0].must("POST", f"/shows/{LARGE}/sell", {"count": min(SALES_OF_A_WRITE, options.elements - 1 - sold)})
    for node in nodes:
        node.stop()
        start_second_version(node)
    settle(nodes)

    # The last element begins the migration.
    migration = Migration(nodes, options)
    nodes[0].must("POST", f"/shows/{LARGE}/sell", {"count": 1})
    during = migration.window("with the migration")
    print(f"migrated {options.elements / during.seconds:.0f} elements a second, including the failover", flush=True)
    without = migration.window("without a migration", options.baseline_seconds)

    for kind in (SAME_GROUP, OTHER_GROUPS):
        p99, usual = (percentile_ms(of_kind(kind, window.steady), 0.99) for window in (during, without))
        ratio = f"{p99:.1f} ms against {usual:.1f} ms, {p99 / usual:.2f} times (at most {P99_RATIO_MAX})"
        yield p99 / usual <= P99_RATIO_MAX, f"p99 of {kind}, outside the failovers: {ratio}"

    steady = during.steady + without.steady
    yield all(call.answer.ok for call in steady), f"outside the failovers, {failures(steady)}"
    yield from migration.verify(steady + during.failover + without.failover)


class Steps:
    """Follows the file to which each step and effect adds a line when it begins."""

    def __init__(self, testbed: Testbed) -> None:
        self.file = testbed.directory / "work"
        self.file.touch()
        self.begun_at: list[float] = []

        thread = threading.Thread(target=self.follow, args=[testbed.closed], daemon=True)
        thread.start()
        testbed.callback(thread.join)

    def follow(self, closed: threading.Event) -> None:
        while not closed.wait(0.05):
            self.begun_at += [time.monotonic()] * (self.file.read_text().count("step ") - len(self.begun_at))

    def request(self, number: int) -> Request:
        return "print", f"/shows/{number}/print", {"work": {"file": str(self.file), "name": str(number), "ms": 1000 * STEP_SECONDS}}

    def under_way(self, at: float) -> int:
        return sum(begun_at <= at < begun_at + STEP_SECONDS for begun_at in self.begun_at)

    def wait_for(self, count: int) -> float:
        wait_until(f"{count} steps are under way", lambda: self.under_way(time.monotonic()) >= count)
        return time.monotonic()

    def fewest(self, since: float, until: float) -> int:
        ends = {begun_at + STEP_SECONDS for begun_at in self.begun_at}
        return min(self.under_way(at) for at in {since, *ends} if since <= at <= until)


def rolling(testbed: Testbed, options: argparse.Namespace) -> Verdicts:
    nodes, steps = start_nodes(testbed, 3, options), Steps(testbed)
    # A group begins no step while it is handed over, so the count dips between the stops and starts.
    load = Load(nodes, 3 * options.steps / STEP_SECONDS, steps.request)

    with load.running():
        begun_at = steps.wait_for(2 * options.steps)
        for node in nodes:
            with load.avoiding(node):
                signalled_at = steps.wait_for(options.steps)
                require(node.stop() == 0, f"{node.name} has not stopped cleanly")
                stop = f"stopped in {time.monotonic() - signalled_at:.1f} s under {steps.under_way(signalled_at)} steps"

                started_at = steps.wait_for(options.steps)
                start_second_version(node)
            print(f"{node.name} {stop}, and was safe in {time.monotonic() - started_at:.1f} s under {steps.under_way(started_at)}", flush=True)

        # Groups still return to the last node.
        time.sleep(2 * STEP_SECONDS)
        ended_at = time.monotonic()

    print(summary(load.calls))
    print(f"the fewest steps under way in these {ended_at - begun_at:.0f} s: {steps.fewest(begun_at, ended_at)}")
    yield all(call.answer.ok for call in load.calls), failures(load.calls)

    wait_until("all runs end", lambda: not nodes[0].json("/admin/backup/entities/runs?entity=shows")["runs"], PATIENCE_SECONDS, 0.5)
    keys = [str(number) for number, call in enumerate(load.calls) if call.answer.ok]
    unfinished = sum(nodes[0].json(f"/shows/{key}/charged") != key for key in keys)
    yield not unfinished, f"{unfinished} of {len(keys)} runs lack their result"

    lines = collections.Counter(steps.file.read_text().splitlines())
    for kind in ("step", "effect"):
        counts = [lines[f"{kind} {key}"] for key in keys]
        yield set(counts) == {1}, f"of {len(keys)} {kind}s, {sum(count > 1 for count in counts)} ran twice and {counts.count(0)} never"


def main() -> None:
    parts = {"check": check, "migrate": migrate, "rolling": rolling}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("ledger")
    parser.add_argument("parts", nargs="*", metavar="|".join(parts), help="by default all")
    parser.add_argument("--keys", type=int, default=1_000_000, help="of the larger check")
    parser.add_argument("--repeats", type=int, default=3, help="of each check and export")
    parser.add_argument("--elements", type=int, default=1_000_000, help="of the large key")
    parser.add_argument("--rate", type=float, default=250, help="calls a second beside the migration")
    parser.add_argument("--baseline-seconds", type=float, default=30, help="of that load without a migration")
    parser.add_argument("--steps", type=int, default=100, help="at least so many are under way at each stop and start")
    parser.add_argument("--ring-size", type=int, default=12)
    parser.add_argument("--cores", type=int, default=2)
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="a setting of the nodes")
    options = parser.parse_intermixed_args()
    if set(options.parts) - parts.keys():
        parser.error(f"the parts are {', '.join(parts)}")

    os.sched_setaffinity(0, sorted(os.sched_getaffinity(0))[: options.cores])
    # Its pauses would count as latency.
    gc.disable()

    has_missed = False
    for part in options.parts or parts:
        with Testbed(options.ledger, patience=PATIENCE_SECONDS) as testbed:
            testbed.environment["LEDGER_VERSION"] = FIRST
            for holds, line in parts[part](testbed, options):
                print(f"{'ok' if holds else 'MISSED'}: {part}: {line}", flush=True)
                has_missed |= not holds
    sys.exit(int(has_missed))


if __name__ == "__main__":
    main()
