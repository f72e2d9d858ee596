#!/usr/bin/env python3
"""Measures the CPU time and the memory that one ringwork node and Solr need for the same documents and searches.

Both must run already on this machine, with nothing else to do. Start the node with `--set quorum.n_val=1`, so that
each keeps one copy. Linux only.
"""

import argparse
import json
import random
import statistics
import subprocess
import time
from typing import Any

from nodes import JSON, Connection, Failure, cpu_seconds, memory_bytes

IN_A_REQUEST, WORDS, ROUNDS, SEARCHES = 2000, 50_000, 5, 1000


class Server:
    def __init__(self, url: str, pid: int, index: str) -> None:
        self.connection, self.pid, self.index = Connection(url, 300), pid, index

    def ask(self, route: str, body: bytes | None = None, index: str | None = None) -> Any:
        path = f"/solr/{index or self.index}/{route}"
        answer = self.connection.fresh().ask("POST" if body else "GET", path, body, JSON)
        if answer.status != 200:
            raise Failure(f"{self.connection.url}{path}: {answer}")
        return answer.json()

    def cpu_seconds(self) -> float:
        return cpu_seconds(self.pid)

    def wait_until_idle(self) -> None:
        """Merging goes on after the last update."""
        for _ in range(150):
            before = self.cpu_seconds()
            time.sleep(2)
            if self.cpu_seconds() - before < 0.2:
                return


def word(draw: random.Random) -> str:
    # As in natural language, the n-th word is 1/n as frequent as the first.
    return f"w{int(WORDS ** draw.random())}"


def documents(first: int) -> bytes:
    draw = random.Random(first)
    bodies = {number: " ".join(word(draw) for _ in range(20)) for number in range(first, first + IN_A_REQUEST)}
    batch = [{"id": str(n), "body_t": body, "tag_s": f"t{n % 100}", "n_i": n % 10_000} for n, body in bodies.items()]
    return json.dumps(batch).encode()


def search(draw: random.Random) -> str:
    one, other, low = word(draw), word(draw), draw.randrange(9000)
    return "select?df=body_t&fl=id,score&" + draw.choice([
        f"q={one}",
        f"q={one}+{other}",
        f"q={one}+AND+{other}",
        f"q=%22{one}+{other}%22",
        f"q={one}&fq=n_i:%5B{low}+TO+{low + 1000}%5D",
        f"q={one}&sort=n_i+desc",
        f"q={one}&facet=true&facet.field=tag_s",
    ])  # fmt: skip


def indexing_seconds(server: Server, bodies: list[bytes]) -> float:
    before = server.cpu_seconds()
    for body in bodies:
        server.ask("update", body)
    server.ask("update?commit=true", b"[]")
    server.wait_until_idle()
    return server.cpu_seconds() - before


def search_ms(server: Server, seed: int) -> tuple[float, list[int]]:
    draw, before = random.Random(seed), server.cpu_seconds()
    found = [server.ask(search(draw))["response"]["numFound"] for _ in range(SEARCHES)]
    return (server.cpu_seconds() - before) * 1000 / SEARCHES, found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--ringwork", default="ringwork", help="the program")
    parser.add_argument("--node", default="http://127.0.0.1:8098")
    parser.add_argument("--node-pid", type=int, required=True)
    parser.add_argument("--solr", default="http://127.0.0.1:8983")
    parser.add_argument("--solr-pid", type=int, required=True)
    parser.add_argument("--solr-dir", required=True, help="where Solr is installed")
    parser.add_argument("--documents", type=int, default=1_000_000)
    options = parser.parse_args()

    name = f"cost{time.time_ns()}"
    schema = f"{options.solr_dir}/server/solr/configsets/_default/conf/managed-schema.xml"
    for words in (["schema", "put", name, schema], ["index", "create", name, "--schema", name]):
        subprocess.run([options.ringwork, "search", *words, "--node", options.node], check=True, capture_output=True)
    servers = [Server(options.node, options.node_pid, name), Server(options.solr, options.solr_pid, name)]
    servers[1].ask(f"cores?action=CREATE&name={name}&configSet=_default", index="admin")

    def show(what: str, figures: list[float]) -> None:
        print(f"{what}: {figures[0]:.2f}, Solr {figures[1]:.2f}, {figures[0] / figures[1]:.2f} times", flush=True)

    bodies = [documents(first) for first in range(0, options.documents, IN_A_REQUEST)]
    show("CPU seconds for indexing", [indexing_seconds(server, bodies) for server in servers])

    # The first rounds warm both up.
    rounds = [[search_ms(server, seed) for server in servers] for seed in range(2 * ROUNDS)]
    if any(ours[1] != solrs[1] for ours, solrs in rounds):
        raise Failure("the two have found different numbers of documents")
    show("CPU ms for a search", [statistics.median(one[side][0] for one in rounds[ROUNDS:]) for side in (0, 1)])
    show("resident MB", [memory_bytes(server.pid) / 1e6 for server in servers])


if __name__ == "__main__":
    main()
