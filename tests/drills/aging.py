#!/usr/bin/env python3
"""Measures what removed rows and slow syncs cost. Needs Linux with glibc, cc, and an otherwise idle machine.

The programs are release builds: the ledger of `-p ringwork-entity-tests`, and ringwork. Without the name of a part,
all run.

- scans: the CPU time of each kind of scan on one node, fresh and after many removed rows. Light writes go on, and
  nobody runs `compact`. The store may learn from the first scans, so those are shown but not judged.
- syncs: three nodes with slow syncs, with one worker and with four. It counts the syncs that pass at a node during the
  median write of 16 clients, and during the median read in a group that nobody writes. Calls a second and latency are
  those of 64 clients.

The delay of a sync adds to that of the real disk. With TMPDIR=/dev/shm it is the only one.
"""

import argparse
import asyncio
import collections
import contextlib
import itertools
import os
import random
import shutil
import statistics
import struct
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from aging_load import Request, clients, send_all
from aging_scans import SCANS, Scan
from disk_cluster import DELAY_AT, SYNCS_AT, Cluster, DiskNode
from nodes import (
    Failure,
    Node,
    Testbed,
    cpu_seconds,
    form,
    require,
    start_cluster,
    wait_until,
)

AGED_COST_MAX, LIGHT_WRITES_PER_SECOND = 3, 20
WRITE_SYNCS_MAX, GAIN_MIN = 2.3, 1.5
# A read that only waited for the sync under way would take half of one.
READ_SYNCS_MAX = 0.5
WORKERS, BUSY_WRITERS, ACCOUNTS, READ_PAUSE_SECONDS = (1, 4), 16, 500, 0.013


@contextlib.contextmanager
def light_writes(scan: Scan) -> Iterator[None]:
    ended = threading.Event()

    def write() -> None:
        while not ended.wait(1 / LIGHT_WRITES_PER_SECOND):
            scan.write()

    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write)
        try:
            yield
        finally:
            ended.set()
        writing.result()


def cost_of(scan: Scan, seconds: float) -> float:
    """Repeats the scan, and returns the µs of CPU that the whole node has used for each."""
    before, deadline, count = cpu_seconds(scan.node.process.pid), time.monotonic() + seconds, 0
    while not count or time.monotonic() < deadline:
        scan.run()
        count += 1
    return (cpu_seconds(scan.node.process.pid) - before) / count * 1e6


def measure_scan(kind: type[Scan], arguments: argparse.Namespace) -> tuple[float, float, float]:
    """Returns the cost when fresh, right after the removals, and from then on."""
    program = arguments.ledger if kind.needs_entities else arguments.ringwork
    settings = ["cluster.ring_size=8", "http.workers=1", *([] if kind.needs_entities else ["kv.pb_enabled=false"])]

    with Testbed(program) as testbed:
        (node,) = start_cluster(testbed, 1, settings)
        scan = kind(node)
        scan.prepare()

        with light_writes(scan):
            _, *fresh = (cost_of(scan, arguments.seconds) for _ in range(arguments.rounds + 1))
            scan.age(arguments.rows)
            first, *aged = (cost_of(scan, arguments.seconds) for _ in range(arguments.rounds + 1))

    require(all(fresh), "the rounds are too short to measure CPU time")
    return statistics.median(fresh), first, statistics.median(aged)


def scans(arguments: argparse.Namespace) -> None:
    print(f"scans: µs of CPU, fresh and after {arguments.rows} removed rows (limit {AGED_COST_MAX} times)", flush=True)
    slow = []
    for name in arguments.only or SCANS:
        fresh, first, aged = measure_scan(SCANS[name], arguments)
        print(f"  {name}: {fresh:.0f}, then {aged:.0f} (at first {first:.0f}): {aged / fresh:.1f} times", flush=True)
        if aged > AGED_COST_MAX * fresh:
            slow.append(name)

    require(not slow, f"removed rows slow {', '.join(slow)}")


class Figures(NamedTuple):
    write_syncs: float
    read_syncs: float
    sync_period_ms: float
    calls_per_second: float
    latency_ms: float

    def __str__(self) -> str:
        return (
            f"a write takes {self.write_syncs:.2f} syncs and a read {self.read_syncs:.2f}, "
            f"with one every {self.sync_period_ms:.1f} ms; "
            f"{self.calls_per_second:.0f} calls/s, median {self.latency_ms:.1f} ms"
        )


def is_balanced(node: Node) -> bool:
    """Whether all groups are whole, and each of three nodes leads a third."""
    answer = node.ask("GET", "/admin/entities")
    groups = answer.json()["groups"] if answer.ok else []
    led = collections.Counter(group["leader"] for group in groups if group["state"] == "ok")
    return list(led.values()) == [len(groups) // 3] * 3


def open_accounts(nodes: Sequence[Node]) -> tuple[Request, list[Request]]:
    """Returns the read of one account, and deposits to those of all other groups."""
    deposits = [Request("POST", f"/accounts/{key}/deposit", {"cents": 1}) for key in range(ACCOUNTS)]
    send_all(nodes, iter(deposits))

    path = "/admin/backup/entities/key?entity=accounts&key="
    groups = [nodes[0].json(f"{path}{key}")["group"] for key in range(ACCOUNTS)]
    others = [deposit for deposit, group in zip(deposits, groups, strict=True) if group != groups[0]]
    return Request("GET", "/accounts/0/balance"), others


def drawn_from(requests: Sequence[Request], seconds: float) -> Iterator[Request]:
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        yield random.choice(requests)


def syncs_so_far(nodes: Sequence[DiskNode]) -> float:
    return statistics.fmean(struct.unpack_from("q", node.disk, SYNCS_AT)[0] for node in nodes)


def measure_calls(nodes: Sequence[DiskNode], seconds: float) -> Figures:
    read, deposits = open_accounts(nodes)

    async def write_and_read() -> tuple[list[float], list[float]]:
        writers = clients(nodes, drawn_from(deposits, seconds), BUSY_WRITERS)
        readers = clients(nodes, drawn_from([read], seconds), len(nodes), READ_PAUSE_SECONDS)
        return await asyncio.gather(writers, readers)

    begun, before = time.monotonic(), syncs_so_far(nodes)
    writes, reads = asyncio.run(write_and_read())
    syncs_per_second = (syncs_so_far(nodes) - before) / (time.monotonic() - begun)
    require(syncs_per_second, "the library of the drill has seen no sync")

    begun = time.monotonic()
    calls = send_all(nodes, drawn_from(deposits, seconds))
    return Figures(
        write_syncs=statistics.median(writes) * syncs_per_second,
        read_syncs=statistics.median(reads) * syncs_per_second,
        sync_period_ms=1000 / syncs_per_second,
        calls_per_second=len(calls) / (time.monotonic() - begun),
        latency_ms=statistics.median(calls) * 1000,
    )


def measure_cluster(program: str, workers: int, arguments: argparse.Namespace) -> Figures:
    settings = ["cluster.ring_size=12", f"http.workers={workers}"]
    with (
        tempfile.TemporaryDirectory(prefix="aging-drill-") as directory,
        Cluster(program, Path(directory, "nodes"), settings) as cluster,
    ):
        cluster.is_temporary = True
        nodes = [DiskNode(cluster, name, None) for name in ("n1", "n2", "n3")]
        form(nodes)
        wait_until("the leaders are balanced", lambda: is_balanced(nodes[0]), 120, 0.5)

        for node in nodes:
            struct.pack_into("q", node.disk, DELAY_AT, arguments.sync_ms)
        return measure_calls(nodes, arguments.seconds)


def syncs(arguments: argparse.Namespace) -> None:
    programs = {"now": arguments.ledger} | ({"before": arguments.before} if arguments.before else {})
    rounds: dict[tuple[int, str], list[Figures]] = {case: [] for case in itertools.product(WORKERS, programs)}
    for number in range(1, arguments.rounds + 1):
        for workers, name in rounds if number % 2 else reversed(rounds):
            figures = measure_cluster(programs[name], workers, arguments)
            rounds[workers, name].append(figures)
            print(f"round {number}, workers={workers}, {name}: {figures}", flush=True)

    medians = {case: Figures(*map(statistics.median, zip(*own, strict=True))) for case, own in rounds.items()}
    print(f"syncs: medians at {arguments.sync_ms} ms a sync (limits {WRITE_SYNCS_MAX} and {READ_SYNCS_MAX} syncs)")
    for (workers, name), figures in medians.items():
        print(f"  workers={workers}, {name}: {figures}")

    if arguments.before:
        most = max(WORKERS)
        gain = medians[most, "now"].calls_per_second / medians[most, "before"].calls_per_second
        print(f"  workers={most}: {gain:.2f} times the calls of before (at least {arguments.gain})")
        require(gain >= arguments.gain, "there are too few calls a second")

    for workers in WORKERS:
        require(medians[workers, "now"].write_syncs <= WRITE_SYNCS_MAX, "a write waits for too many syncs")
        require(medians[workers, "now"].read_syncs <= READ_SYNCS_MAX, "a read waits for the syncs of other keys")


PARTS = {"scans": scans, "syncs": syncs}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("ledger", type=os.path.abspath)
    parser.add_argument("ringwork", type=os.path.abspath)
    parser.add_argument("parts", nargs="*", metavar="part", help=", ".join(PARTS))
    parser.add_argument("--rounds", type=int, default=5, help="of each measurement; their median counts")
    parser.add_argument("--seconds", type=float, default=3, help="of each measurement in a round")
    parser.add_argument("--rows", type=int, default=1_000_000, help="that are removed, in scans")
    parser.add_argument("--only", action="append", choices=SCANS, metavar="KIND", help=f"of scan: {', '.join(SCANS)}")
    parser.add_argument("--sync-ms", type=int, default=5, help="the delay in syncs; with more, CPU time counts less")
    parser.add_argument("--before", type=os.path.abspath, metavar="PROGRAM", help="an earlier ledger, for syncs")
    parser.add_argument("--gain", type=float, default=GAIN_MIN, help="over --before that four workers must reach")

    arguments = parser.parse_intermixed_args()
    if not set(arguments.parts) <= set(PARTS):
        parser.error(f"the parts are {', '.join(PARTS)}")
    if min(arguments.rounds, arguments.seconds, arguments.rows, arguments.sync_ms) <= 0:
        parser.error("--rounds, --seconds, --rows and --sync-ms must be above 0")
    for program in arguments.ledger, arguments.ringwork, arguments.before:
        if program and not shutil.which(program):
            parser.error(f"{program} is not a program")
    return arguments


def main() -> None:
    arguments = parse_arguments()

    failed = []
    for name in dict.fromkeys(arguments.parts or PARTS):
        try:
            PARTS[name](arguments)
        except (Failure, subprocess.SubprocessError) as error:
            print(f"{name} FAILED: {error}", flush=True)
            failed.append(name)

    if failed:
        sys.exit(f"failed: {', '.join(failed)}")
    print("all holds")


if __name__ == "__main__":
    main()
