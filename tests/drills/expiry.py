#!/usr/bin/env python3
"""Writes objects with a TTL under new keys at a steady rate. Disk use and the cost of a get have to level off.

    tests/drills/expiry.py target/release/ringwork [--seconds 600] [--tombstone-keep 1h]

The stable time advances 240 times in `kv.tombstone_keep`. With an hour, the run has many such steps, and still no
tombstone would expire. The last third of the run may need at most 1.3 times as much as the second.
"""

import argparse
import base64
import contextlib
import os
import statistics
import sys
import time

from nodes import Failure, Node, Testbed, cpu_seconds, require, start_cluster

PUTS_PER_SECOND = 2000
VALUE_BYTES = 1000
TTL_SECONDS = 10
GETS = 20_000
ROUNDS = 24
GROWTH_MAX = 1.3


def run_batch(node: Node, operations: list[dict[str, str]]) -> list[int]:
    results = node.must("POST", "/kv/batch", {"operations": operations}).json()["results"]
    return [result["status"] for result in results]


def key_of(number: int) -> str:
    """Like the ids of sessions, the keys have no order."""
    return f"{number * 0x9E3779B97F4A7C15 % 2**64:016x}"


def put_second(node: Node, second: int) -> None:
    for first in range(second * PUTS_PER_SECOND, (second + 1) * PUTS_PER_SECOND, 500):
        puts = [{"op": "put", "bucket": "sessions", "key": key_of(number)} for number in range(first, first + 500)]
        for put in puts:
            put["value"] = base64.b64encode(os.urandom(VALUE_BYTES * 3 // 4)).decode()
        require(set(run_batch(node, puts)) == {204}, "a put has failed")


def disk_bytes(node: Node) -> int:
    total = 0
    for file in (node.data / "store").rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            total += file.stat().st_blocks * 512
    return total


def get_microseconds(node: Node, second: int) -> float:
    """The node's CPU time for a get. Half of them ask for the objects of the last second, and half for expired ones."""
    live = [key_of(second * PUTS_PER_SECOND + number % PUTS_PER_SECOND) for number in range(GETS // 2)]
    expired = [key_of(number) for number in range(GETS // 2)]
    begun = cpu_seconds(node.process.pid)

    for keys, status in [(live, 200), (expired, 404)]:
        for first in range(0, len(keys), 1000):
            gets = [{"op": "get", "bucket": "sessions", "key": key} for key in keys[first : first + 1000]]
            require(set(run_batch(node, gets)) == {status}, f"a get is not answered with {status}")
    return (cpu_seconds(node.process.pid) - begun) / GETS * 1e6


def drill(node: Node, seconds: int) -> list[str]:
    node.must("PUT", "/buckets/sessions/props", {"props": {"ttl": TTL_SECONDS}})
    sizes: list[int] = []
    costs: list[float] = []

    for second in range(seconds):
        begun = time.monotonic()
        put_second(node, second)
        sizes.append(disk_bytes(node))
        if (second + 1) % (seconds // ROUNDS) == 0:
            costs.append(get_microseconds(node, second))
            written_bytes = (second + 1) * PUTS_PER_SECOND * VALUE_BYTES * 3
            print(f"{written_bytes / 1e6:.0f} MB written, {sizes[-1] / 1e6:.0f} MB on disk, a get takes {costs[-1]:.0f} µs")
        time.sleep(max(0.0, begun + 1 - time.monotonic()))

    # A sweep or a flush that runs during the gets can double their figure, so the cheapest round of each third counts.
    third = seconds // 3
    growth = {
        "disk use": statistics.mean(sizes[-third:]) / statistics.mean(sizes[third:-third]),
        "a get": min(costs[-ROUNDS // 3 :]) / min(costs[ROUNDS // 3 : -ROUNDS // 3]),
    }
    print(", ".join(f"{name}: {ratio:.2f} times that of the second third" for name, ratio in growth.items()))
    return [f"{name} keeps growing" for name, ratio in growth.items() if ratio > GROWTH_MAX]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("--seconds", type=int, default=600)
    parser.add_argument("--tombstone-keep", default="1h")
    arguments = parser.parse_args()
    require(arguments.seconds >= 2 * ROUNDS * TTL_SECONDS, f"the run needs {2 * ROUNDS * TTL_SECONDS} seconds or more")

    with Testbed(arguments.program) as testbed:
        [node] = start_cluster(testbed, 1, [f"kv.tombstone_keep={arguments.tombstone_keep}", "kv.pb_enabled=false"])
        missed = drill(node, arguments.seconds)
    require(not missed, "; ".join(missed))


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(f"FAILED: {failure}")
