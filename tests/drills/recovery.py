#!/usr/bin/env python3
"""Undeletes and rolls back on three nodes under load. A node and the command are killed once in each.

Every write adds a number to a key. A model has the numbers of each key, and says what each kind of data must show.
The program is the example two_modules.
"""

import argparse
import contextlib
import itertools
import json
import random
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from nodes import Failure, Node, Testbed, start_cluster

Key = tuple[str, str]
Model = dict[Key, list[int]]

DATATYPES = ["counter", "set", "gset", "map", "hll"]
BATCHED = ["chat", "kv", "search"]
# Keys for a thousand items. A key of chat has ten messages.
SHARES = {"chat": 53, "kv": 300, "search": 100, "sums": 10, "lists": 10} | dict.fromkeys(DATATYPES, 10)
IN_A_BATCH, PATIENCE_SECONDS = 200, 120


class Unconfirmed(Exception):
    pass


def ask(node: Node, method: str, path: str, body: object = None) -> Any:
    answer = node.ask(method, path, body)
    if answer.status >= 500:
        raise Unconfirmed(f"{method} {path}: {answer}")
    if not answer.ok and (method, answer.status) != ("GET", 404):
        raise Failure(f"{method} {path}: {answer}")
    return answer.json() if answer.ok and answer.body else None


def bucket_of(name: str) -> str:
    return "other" if name.startswith("other") else "main"


def path_of(kind: str, name: str, route: str = "datatypes") -> str:
    return f"/types/{kind}/buckets/{bucket_of(name)}/{route}/{name}" if kind in DATATYPES else f"/{kind}/{name}"


def write(node: Node, kind: str, writes: list[tuple[str, int]]) -> None:
    if kind == "chat":
        answer = ask(node, "POST", "/chat/messages", {"messages": [{"user": name, "text": str(n)} for name, n in writes]})
    elif kind == "kv":
        puts = [{"op": "put", "bucket": bucket_of(name), "key": name, "value": str(n)} for name, n in writes]
        answer = ask(node, "POST", "/kv/batch", {"operations": puts})
    elif kind == "search":
        answer = ask(node, "POST", "/solr/books/update", [{"id": name, "n_i": n} for name, n in writes])
    else:
        [(name, n)] = writes
        bodies: dict[str, object] = {of: {"add": str(n)} for of in ("set", "gset", "hll")}
        bodies["map"] = {"update": {"sum_counter": n, "last_register": str(n)}}
        answer = ask(node, "POST", path_of(kind, name), bodies.get(kind, n))
    if answer and answer.get("failed"):
        raise Unconfirmed(answer)


def delete(node: Node, kind: str, name: str) -> None:
    if kind == "chat":
        last = ask(node, "GET", f"/chat/users/{name}/messages?before=end&limit=1")["messages"][0]["id"]
        ask(node, "DELETE", f"/chat/users/{name}/messages?through={last}")
    elif kind == "search":
        ask(node, "POST", "/solr/books/update", {"delete": name})
    else:
        ask(node, "DELETE", f"/buckets/main/keys/{name}" if kind == "kv" else path_of(kind, name, "keys"))


def shown(kind: str, numbers: list[int]) -> object:
    if not numbers:
        return None
    members, entries = sorted({str(n) for n in numbers}), {n % 10: n for n in numbers}
    return {
        **dict.fromkeys(["kv", "search"], numbers[-1:]),
        **dict.fromkeys(["counter", "sums"], sum(numbers)),
        **dict.fromkeys(["set", "gset"], members),
        "chat": numbers,
        "hll": len(members),
        "map": {"sum_counter": sum(numbers), "last_register": str(numbers[-1])},
        "lists": [entries[digit] for digit in sorted(entries)],
    }[kind]


def in_parallel(work: Callable[..., Any], arguments: list[Any]) -> list[Any]:
    with ThreadPoolExecutor(4) as pool:
        return list(pool.map(lambda some: work(*some), arguments))


class Drill:
    def __init__(self, node: Node, victim: Node, items: int) -> None:
        self.node, self.victim, self.backups = node, victim, f"{node.testbed.directory}/backups"
        names = ((kind, f"k{n}") for kind, share in SHARES.items() for n in range(share * items // 1000))
        self.saved: Model = {key: [*range(10, 20)] if key[0] == "chat" else [700] for key in names}
        self.model: Model = {}
        # Keys whose last write may not have happened.
        self.unsure: set[Key] = set()

    def add(self, writes: Model) -> None:
        batches = []
        for kind in SHARES:
            rows = [(name, n) for (its, name), numbers in writes.items() if its == kind for n in numbers]
            size = IN_A_BATCH if kind in BATCHED else 1
            batches += [(self.node, kind, rows[at : at + size]) for at in range(0, len(rows), size)]
        in_parallel(write, batches)
        for key, numbers in writes.items():
            self.model[key] = self.model.get(key, []) + numbers

    @contextlib.contextmanager
    def load(self, keys: list[Key]) -> Iterator[None]:
        ended = threading.Event()

        def go_on() -> int:
            for count, key in enumerate(itertools.cycle(random.sample(keys, len(keys)))):
                if ended.wait(0.002):
                    return count
                if key not in self.unsure:
                    self.model.setdefault(key, []).append(1 + count % 9)
                    try:
                        write(self.node, key[0], [(key[1], self.model[key][-1])])
                    except Unconfirmed:
                        self.unsure.add(key)
            return 0

        with ThreadPoolExecutor(1) as pool:
            writing = pool.submit(go_on)
            try:
                yield
            finally:
                ended.set()
            print(f"  {writing.result()} writes meanwhile; {len(self.unsure)} were not confirmed", flush=True)

    def restore(self, *options: str) -> int:
        said = json.loads(self.node.run("restore", self.backups, "--json", *options))
        return int(said["added"] + said["changed"] + said["removed"])

    def recover(self, *options: str) -> None:
        begun = time.monotonic()
        planned = self.restore(*options, "--dry-run")
        half_s = (time.monotonic() - begun) / 2

        with self.node.launch("restore", self.backups, *options, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as command:
            time.sleep(half_s)
            self.victim.kill()
            time.sleep(0.5)
            command.kill()
        self.victim.start()

        print(f"{options[0]}: {planned} items, {self.restore(*options)} of them after the kills", flush=True)
        if left := self.restore(*options):
            raise Failure(f"another run has changed {left} items")

    def read(self, kind: str, name: str) -> object:
        answer = ask(self.node, "GET", path_of(kind, name))
        return (answer["value"] if answer and kind in DATATYPES else answer) or None

    def check(self) -> None:
        single = [key for key in self.model if key[0] not in BATCHED]
        found: dict[Key, Any] = dict(zip(single, in_parallel(self.read, single), strict=True))
        for line in map(json.loads, self.node.run("export").splitlines()):
            if "type" not in line:
                fields = line.get("document", line)
                name, number = {"chat": ("user", "text"), "kv": ("key", "value"), "search": ("id", "n_i")}[line["module"]]
                found.setdefault((line["module"], fields[name]), []).append(int(fields[number]))

        for key in self.model.keys() | found.keys():
            numbers = self.model.get(key, [])
            allowed = [numbers, numbers[:-1]] if key in self.unsure else [numbers]
            if found.get(key) not in [shown(key[0], some) for some in allowed]:
                raise Failure(f"{key} has {found.get(key)} after the writes {numbers}")
        print(f"  all {len(self.model)} keys are right", flush=True)

    def run(self) -> None:
        keys = list(self.saved)
        self.add(self.saved)
        print(self.node.run("backup", self.backups), end="", flush=True)

        # Logs, sums and data types also get writes after their deletion, and have to keep both.
        deleted = set(keys[::10])
        self.add({key: [30] for key in keys[1::10]} | {(kind, "new"): [40] for kind in SHARES})
        in_parallel(delete, [(self.node, *key) for key in deleted])
        with self.load([key for key in keys if key not in deleted or key[0] in ["chat", "sums", *DATATYPES]]):
            self.recover("--undelete")
        self.check()

        in_parallel(delete, [(self.node, *key) for key in keys[2::10]])
        self.model = {key: self.saved.get(key, []) for key in self.model}
        self.unsure.clear()
        parts = ["module:chat", "module:sums", "module:lists", "index:books"]
        parts += [f"bucket:{kind}/main" for kind in ["default", *DATATYPES]]
        with self.load([(kind, f"other{n}") for kind in ["kv", *DATATYPES] for n in range(100)]):
            self.recover("--rollback", "--yes", *(f"--only={part}" for part in parts))
        self.check()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("--items", type=int, default=1_000_000)
    options = parser.parse_args()

    Node.answer_seconds = PATIENCE_SECONDS
    with Testbed(options.program, patience=PATIENCE_SECONDS) as testbed:
        first, _, last = start_cluster(testbed, 3, ["cluster.ring_size=24"])
        first.run("search", "index", "create", "books")
        for kind in DATATYPES:
            first.run("bucket-type", "create", kind, f"datatype={kind}", "--activate")
        Drill(first, last, options.items).run()


if __name__ == "__main__":
    main()
