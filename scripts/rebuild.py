#!/usr/bin/env python3
"""How fast a lost disk of one of three nodes is rebuilt, without requests and under load, and what requests notice.

    scripts/rebuild.py target/release/ringwork [MESSAGES] [ROUNDS]

The load is a tenth of the sends that the three nodes can take, at the two nodes that keep their disks. Each round
rebuilds the disk twice, and measures the load alone. Ends with 1 if the median rebuild under load has less than half of
the speed without it, or if it doubles the p99 of sends.
"""

import json
import os
import statistics
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor

from local_nodes import USERS, Node, bench, finish, wait_until


def seconds_until_settled(node):
    begun = time.monotonic()
    finish(node.settling())
    return time.monotonic() - begun


def measure(nodes, messages, rounds):
    most = bench(nodes, "--prefill", messages // USERS)["answered_per_second"]
    rate = round(most / 10)
    print(f"{messages} messages; the nodes take {most:.0f} sends a second, and the load is {rate}", flush=True)

    def p99_ms():
        return bench(nodes[:2], "--rate", rate)["p99_us"] / 1000

    speeds, tails = [], []
    for _ in range(rounds):
        nodes[2].lose_disk()
        idle = seconds_until_settled(nodes[2])

        time.sleep(10)  # the rebuilt node builds its hash trees, which is not the normal state
        normal = statistics.median(p99_ms() for _ in range(5))

        nodes[2].lose_disk()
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
    with tempfile.TemporaryDirectory() as directory:
        nodes = [Node(os.path.abspath(sys.argv[1]), directory, f"n{number}") for number in (1, 2, 3)]
        try:
            nodes[0].start()
            for node in nodes[1:]:
                node.start("--join", nodes[0].cluster)
            wait_until("three members", lambda: len(json.loads(nodes[0].ask("/admin/members"))["members"]) == 3)
            finish(nodes[0].command("cluster", "plan"))
            finish(nodes[0].command("cluster", "commit"))
            finish(nodes[0].settling())
            sys.exit(not measure(nodes, messages, rounds))
        finally:
            for node in nodes:
                node.kill()


if __name__ == "__main__":
    main()
