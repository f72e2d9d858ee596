#!/usr/bin/env python3
"""Five nodes in network namespaces, with chat, kv, search and entities. Needs root, `ip` and `tc`.

    tests/drills/half_broken.py target/release/examples/bank links slow

links: one link is broken, and one node is restarted. Ten seconds later no request may fail or be degraded.
slow:  one node has 700 kbit/s. The median of reads at the others may be 1.5 times the healthy one.
"""

import argparse
import itertools
import random
import signal
import statistics
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from network import Network, separated, throttled
from nodes import Answer, Node, Testbed, create_certificates, form, require, wait_until
from records import MODULES, Records

NODES = 5
RECOVERY_SECONDS = 10
SLOW_KILOBITS_PER_SECOND, SLOWDOWN_MAX = 700, 1.5
USERS, MESSAGES_PER_USER, TEXT = 60, 20, "x" * 200


def require_whole(node: Node, what: str, answer: Answer) -> None:
    is_degraded = '"degraded":true' in answer.text or any("degraded" in name for name in answer.headers)
    require(answer.ok and not is_degraded, f"{what} at {node.name}: {answer} {answer.headers}")


def serve_all(node: Node, records: Records, seconds: float) -> int:
    """Writes, reads and lists in all modules. Returns the number of requests."""
    requests, end = 0, time.monotonic() + seconds
    while time.monotonic() < end:
        for module in MODULES:
            require_whole(node, f"a write of {module}", records.write(node, module))
            for number in random.choices(records.acknowledged[module], k=6):
                require_whole(node, f"a read of {module}", records.read(node, module, number))
            require_whole(node, f"a list of {module}", records.list(node, module))
        requests += 8 * len(MODULES)
        time.sleep(0.1)
    return requests


def write_meanwhile(nodes: list[Node], records: Records) -> None:
    """Leaves hints and Raft entries for the node that is away. These writes may fail."""
    for node, module in itertools.product(nodes, ("chat", "kv", "entities")):
        records.write(node, module)


def links(nodes: list[Node], rounds: int) -> None:
    records = Records(nodes[0])
    cases = [(pair, restarted) for pair in itertools.combinations(nodes, 2) for restarted in nodes]
    random.shuffle(cases)
    # The restart of an end of the link is the harder case, so these come first.
    cases.sort(key=lambda case: case[1] not in case[0])

    for (one, other), restarted in cases[:rounds]:
        nodes[0].run("wait", "safe", "--timeout", "2m")
        with separated([one], [other]), ThreadPoolExecutor(NODES) as pool:
            time.sleep(random.uniform(0, 7))
            restarted.stop(random.choice([signal.SIGTERM, signal.SIGKILL]))
            write_meanwhile([node for node in nodes if node not in (restarted, one, other)], records)
            restarted.spawn()

            time.sleep(RECOVERY_SECONDS)
            requests = sum(pool.map(lambda node: serve_all(node, records, 2), nodes))
            doctor = random.choice(nodes).attempt("doctor")
            named = [line for line in doctor.stdout.splitlines() if line.startswith("problem")]
            require(named and all(one.name in line and other.name in line for line in named), doctor.stdout)

        print(f"{one.name} and {other.name} apart, {restarted.name} restarted: {requests} requests are whole", flush=True)
        wait_until("the tunnels are given up", lambda: not nodes[0].attempt("doctor").returncode, pause=0.5)


def median_of_reads_ms(nodes: list[Node], seconds: float) -> float:
    """Of pages of chat, while a client writes."""
    done = threading.Event()

    def write() -> None:
        while not done.wait(0.01):
            random.choice(nodes).ask("POST", f"/chat/users/u{random.randrange(USERS)}/messages", {"text": TEXT})

    def read(node: Node) -> list[float]:
        times, end = [], time.monotonic() + seconds
        while (began := time.monotonic()) < end:
            node.must("GET", f"/chat/users/u{random.randrange(USERS)}/messages?limit={MESSAGES_PER_USER}")
            times.append(time.monotonic() - began)
            time.sleep(0.005)
        return times

    with ThreadPoolExecutor(len(nodes) + 1) as pool:
        pool.submit(write)
        try:
            return 1000 * statistics.median(itertools.chain(*pool.map(read, nodes)))
        finally:
            done.set()


def slow(nodes: list[Node]) -> None:
    for user, _ in itertools.product(range(USERS), range(MESSAGES_PER_USER)):
        nodes[0].must("POST", f"/chat/users/u{user}/messages", {"text": TEXT})

    *others, victim = nodes
    healthy_ms = median_of_reads_ms(others, 10)
    with throttled(victim, SLOW_KILOBITS_PER_SECOND):
        slow_ms = median_of_reads_ms(others, 20)

    print(f"the median of reads is {healthy_ms:.2f} ms, and {slow_ms:.2f} ms beside a slow node", flush=True)
    require(slow_ms <= SLOWDOWN_MAX * healthy_ms, f"that is more than {SLOWDOWN_MAX} times as long")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program")
    parser.add_argument("scenarios", nargs="+", choices=["links", "slow"])
    parser.add_argument("--rounds", type=int, default=50, help="how many of the 50 pairs of a link and a node are tried")
    parser.add_argument("--secured", action="store_true", help="with certificates")
    options = parser.parse_args()

    with Testbed(options.program, patience=120) as testbed:
        network = Network(testbed)
        hosts = {f"n{number}": f"10.219.1.{number}" for number in range(1, NODES + 1)}
        certificates = create_certificates(testbed, "certificates", hosts) if options.secured else None
        nodes = [network.add(["cluster.ring_size=15"], certificates) for _ in range(NODES)]
        form(nodes)

        if "links" in options.scenarios:
            links(nodes, options.rounds)
        if "slow" in options.scenarios:
            slow(nodes)


if __name__ == "__main__":
    main()
