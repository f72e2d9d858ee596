#!/usr/bin/env python3
"""One node with one copy grows to three with three, and to five with five, as docs/cluster.md describes it. Clients
write, read and list meanwhile. Then each pair of nodes fails, and the others must serve everything.

    tests/drills/growth.py target/release/examples/bank
"""

import argparse
import collections
import itertools
import random
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from nodes import Node, Testbed, kill_all, require, settle, start_all, wait_until
from records import MODULES, Records

PAUSE_SECONDS = 0.02


def client(nodes: list[Node], records: Records, module: str, done: threading.Event) -> collections.Counter[str]:
    chance = random.Random(module)
    counts: collections.Counter[str] = collections.Counter()
    while not done.wait(PAUSE_SECONDS):
        node = chance.choice(nodes)
        known = records.acknowledged[module]
        verb = chance.choices(["writes", "reads", "lists"], [5, 14, 1])[0] if known else "writes"
        if verb == "reads":
            answer = records.read(node, module, chance.choice(chance.choice([known, known[-2:]])))
        else:
            answer = records.write(node, module) if verb == "writes" else records.list(node, module)
        counts[verb if answer.ok else "refused" if answer.arrived else "at a stopped node"] += 1
    return counts


def grow(nodes: list[Node], size: int) -> None:
    first = nodes[0]
    joiners = [Node(first.testbed, f"n{number + 1}", first.settings, first) for number in range(len(nodes), size)]
    for node in nodes + joiners:
        node.settings[-1] = f"quorum.n_val={size}"

    for node in nodes:
        node.stop()
        node.start()
        node.run("wait", "safe" if len(nodes) > 1 else "settled", "--timeout", "3m")

    start_all(joiners)
    nodes += joiners
    first.commit(len(joiners))
    settle(nodes)
    first.run("wait", "safe", "--timeout", "3m")
    require(f"\nringwork_copies {size}\n" in first.must("GET", "/metrics").text, f"it does not keep {size} copies")
    groups = first.json("/admin/entities")["groups"]
    require(all(len(group["voters"]) == size for group in groups), f"not all groups have {size} voters: {groups}")


def check_served(node: Node, records: Records) -> None:
    for module in MODULES:
        requests = [partial(records.read, node, module, number) for number in records.acknowledged[module]]
        for request in [*requests, partial(records.list, node, module), partial(records.write, node, module)]:
            wait_until(f"{node.name} serves {request}", partial(lambda ask: ask().ok, request))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("--ring-size", type=int, default=60)
    parser.add_argument("--pairs", type=int, default=10, help="how many of the ten pairs fail")
    options = parser.parse_args()

    with Testbed(options.program, patience=180) as testbed, ThreadPoolExecutor(len(MODULES)) as pool:
        nodes = [Node(testbed, "n1", [f"cluster.ring_size={options.ring_size}", "quorum.n_val=1"])]
        nodes[0].start()
        records = Records(nodes[0])
        for module in MODULES * 200:
            require(records.write(nodes[0], module).ok, f"the first node takes no write to {module}")

        done = threading.Event()
        clients = {module: pool.submit(client, nodes, records, module, done) for module in MODULES}
        try:
            grow(nodes, 3)
            grow(nodes, 5)
        finally:
            done.set()
        for module, counts in clients.items():
            print(module, dict(counts.result()), flush=True)

        for pair in itertools.islice(itertools.combinations(nodes, 2), options.pairs):
            kill_all(pair)
            check_served(next(node for node in nodes if node not in pair), records)
            print("all is served without", " and ".join(node.name for node in pair), flush=True)
            start_all(pair)
            nodes[0].run("wait", "safe", "--timeout", "3m")


if __name__ == "__main__":
    main()
