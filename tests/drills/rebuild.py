#!/usr/bin/env python3
"""How fast a lost disk of one of three nodes is rebuilt, without requests and under load, and what requests notice.

    tests/drills/rebuild.py target/release/ringwork [MESSAGES] [ROUNDS]

The load is a tenth of the sends that the three nodes can take, at the two nodes that keep their disks. Each round
rebuilds the disk twice, and measures the load alone. Ends with 1 if the median rebuild under load has less than half of
the speed without it, or if it doubles the p99 of sends.
"""

import os
import shutil
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from nodes import BENCH_USERS, Node, Testbed, bench, start_cluster

SETTLED_WITHIN_SECONDS = 600


def lose_disk(node: Node) -> None:
    node.kill()
    for entry in os.scandir(node.data):
        if entry.name not in ("identity", "ring"):
            (shutil.rmtree if entry.is_dir() else os.remove)(entry.path)
    os.sync()

    # The node has to find the others by its own files.
    node.seed = None
    node.start("--rebuild")


def seconds_until_settled(node):
    begun = time.monotonic()
    node.wait_settled(SETTLED_WITHIN_SECONDS)
    return time.monotonic() - begun


def measure(nodes, messages, rounds):
    most = bench(nodes, "--prefill", messages // BENCH_USERS)["answered_per_second"]
    rate = round(most / 10)
    print(f"{messages} messages; the nodes take {most:.0f} sends a second, and the load is {rate}", flush=True)

    def p99_ms():
        return bench(nodes[:2], "--rate", rate)["p99_us"] / 1000

    speeds, tails = [], []
    for _ in range(rounds):
        lose_disk(nodes[2])
        idle = seconds_until_settled(nodes[2])

        time.sleep(10)  # the rebuilt node builds its hash trees, which is not the normal state
        normal = statistics.median(p99_ms() for _ in range(5))

        lose_disk(nodes[2])
        with ThreadPoolExecutor(1) as waiter:
            settling, slices = waiter.submit(seconds_until_settled, nodes[2]), [p99_ms()]
            while not settling.done():
                slices.append(p99_ms())
        # The rebuild ended within the last slice, so that one does not count.
        loaded, meanwhile = settling.result(), statistics.median(slices[:-1] or slices)

        print(f"rebuilt in {idle:.1f} s, under load in {loaded:.1f} s; ", end="")
        print(f"p99 of sends {meanwhile:.2f} ms, normally {normal:.2f} ms", flush=True)
        speeds.append(idle / loaded)
        tails.append(meanwhile / normal)
    speed, tail = statistics.median(speeds), statistics.median(tails)
    print(f"under load: {speed:.2f} times the speed, {tail:.2f} times the p99")
    return speed >= 0.5 and tail < 2


def main():
    if not 2 <= len(sys.argv) <= 4 or not all(argument.isdigit() for argument in sys.argv[2:]):
        sys.exit(__doc__)
    messages = int(sys.argv[2]) if len(sys.argv) > 2 else 1_000_000
    rounds = int(sys.argv[3]) if len(sys.argv) > 3 else 3
    with Testbed(os.path.abspath(sys.argv[1])) as testbed:
        nodes = start_cluster(testbed, 3, settle_seconds=SETTLED_WITHIN_SECONDS)
        sys.exit(not measure(nodes, messages, rounds))


if __name__ == "__main__":
    main()
