#!/usr/bin/env python3
"""One node indexes a million documents; then four clients send expensive searches while others send chat messages.

    tests/drills/search_load.py target/release/ringwork [OPTIONS OF ringwork start]

Prints the node's largest resident memory, and the latency of sends and of cheap searches with and without the expensive
ones. Ends with 1 if the node took 512 MB or more to index. Linux only.
"""

import collections
import json
import os
import random
import statistics
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from nodes import JSON, Node, Testbed, bench, cpu_seconds, memory_bytes, require, wait_until

DOCUMENTS, IN_A_REQUEST, WORDS, ROUNDS = 1_000_000, 2000, 50_000, 5
PHRASES = "+".join(f"%22w{one}+w{other}%22~9" for one in range(1, 21) for other in range(1, 21))
EXPENSIVE = {
    "sorts with a facet": "q=*:*&sort=tag_s+desc,id+asc&facet=true&facet.field=tag_s",
    "400 phrases with a limit of 1 s": f"q={PHRASES}&timeAllowed=1000",
}


def documents(first):
    draw = random.Random(first)

    def document(number):
        # As in natural language, the n-th word is 1/n as frequent as the first.
        words = " ".join(f"w{int(WORDS ** draw.random())}" for _ in range(20))
        return {"id": str(number), "body": words, "tag_s": f"t{number % WORDS}"}

    return json.dumps([document(number) for number in range(first, first + IN_A_REQUEST)]).encode()


def search(node, parameters):
    return node.ask("GET", f"/solr/books/select?{parameters}")


def has_all(node):
    answer = search(node, "q=*:*&rows=0")
    return answer.ok and answer.json()["response"]["numFound"] == DOCUMENTS


def memory_mb(node, kind):
    return memory_bytes(node.process.pid, kind) / 1e6


def index(node):
    node.run("search", "index", "create", "books")
    bodies = [documents(first) for first in range(0, DOCUMENTS, IN_A_REQUEST)]
    begun = time.monotonic()
    with ThreadPoolExecutor(3) as clients:
        list(clients.map(lambda body: node.must("POST", "/solr/books/update", body, JSON), bodies))
    wait_until("all documents are found", lambda: has_all(node))
    took = time.monotonic() - begun
    time.sleep(10)  # index segments are still being merged
    most = memory_mb(node, "VmHWM")
    print(f"{DOCUMENTS} documents found after {took:.0f} s; at most {most:.0f} MB resident, ", end="")
    print(f"now {memory_mb(node, 'RssAnon'):.0f} MB and {memory_mb(node, 'RssFile'):.0f} MB of files", flush=True)
    return most < 512


def latencies_ms(node):
    sends, searches = bench([node], "--rate", 300)["send"], []
    for word in range(9000, 9100):
        begun = time.monotonic()
        require("response" in node.json(f"/solr/books/select?q=w{word}"), "a cheap search has no result")
        searches.append((time.monotonic() - begun) * 1000)
    return sends["p50_us"] / 1000, sends["p99_us"] / 1000, statistics.median(searches)


def beside_expensive(node, what, parameters):
    over, ended, alone, beside, afterwards = threading.Event(), collections.Counter(), [], [], []

    def client():
        while not over.is_set():
            answer = search(node, parameters)
            require(answer.arrived and (not answer.ok or "response" in answer.json()), f"{what}: {answer}")
            ended[answer.status] += 1

    for _ in range(ROUNDS):
        alone.append(latencies_ms(node))
        over.clear()
        with ThreadPoolExecutor(4) as clients:
            running = [clients.submit(client) for _ in range(4)]
            try:
                beside.append(latencies_ms(node))
            finally:
                over.set()
        for one in running:
            one.result()
        before = cpu_seconds(node.process.pid)
        time.sleep(0.5)
        afterwards.append((cpu_seconds(node.process.pid) - before) / 0.5)
    for name, rounds in (("alone", alone), (f"beside {what}", beside)):
        median, p99, cheap = map(statistics.median, zip(*rounds))
        print(f"{name}: sends {median:.2f} ms, p99 {p99:.2f} ms; a cheap search {cheap:.2f} ms")
    print(f"expensive searches by status: {dict(ended)}; cores busy afterwards: {max(afterwards):.2f}", flush=True)


def main():
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    with Testbed(os.path.abspath(sys.argv[1])) as testbed:
        node = Node(testbed, "n1")
        node.start(*sys.argv[2:])
        is_small = index(node)
        for what, parameters in EXPENSIVE.items():
            beside_expensive(node, what, parameters)
        sys.exit(not is_small)


if __name__ == "__main__":
    main()
