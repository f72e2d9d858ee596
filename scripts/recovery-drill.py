#!/usr/bin/env python3
"""Undeletes and rolls back on three nodes under load. A node and the command are killed once in each.

Every write adds a number to a key. A model has the numbers of each key, and says what each kind of data must show.
The program is the example two_modules.
"""

import argparse
import contextlib
import http.client
import itertools
import json
import random
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

Key = tuple[str, str]
Model = dict[Key, list[int]]

DATATYPES = ["counter", "set", "gset", "map", "hll"]
BATCHED = ["chat", "kv", "search"]
# Keys for a thousand items. A key of chat has ten messages.
SHARES = {"chat": 53, "kv": 300, "search": 100, "sums": 10, "lists": 10} | dict.fromkeys(DATATYPES, 10)
IN_A_BATCH = 200


def free_addresses(count: int) -> list[str]:
    """They are below the ports of outgoing connections, so they stay free while their node is down."""
    found: list[str] = []
    for port in random.sample(range(20_000, 28_000), 100):
        with socket.socket() as listener, contextlib.suppress(OSError):
            listener.bind(("127.0.0.1", port))
            found.append(f"127.0.0.1:{port}")
    return found[:count]


class Unconfirmed(Exception):
    pass


class Cluster:
    def __init__(self, program: str, directory: str) -> None:
        self.program, self.directory, self.addresses = program, directory, free_addresses(6)
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}
        self.local = threading.local()

    def start(self, number: int) -> None:
        flags = ["--name", f"n{number}", "--data-dir", f"{self.directory}/n{number}", "--set", "cluster.ring_size=24"]
        flags += ["--http", self.addresses[number], "--cluster", self.addresses[3 + number]]
        flags += ["--join", self.addresses[3]] if number else []
        self.nodes[number] = subprocess.Popen([self.program, "start", *flags], stderr=subprocess.DEVNULL)
        self.run("wait", "ready", "--timeout", "120s", at=number)

    def kill(self, number: int) -> None:
        self.nodes[number].kill()
        self.nodes[number].wait()

    def command(self, *words: str, at: int = 0) -> list[str]:
        return [self.program, *words, "--node", f"http://{self.addresses[at]}"]

    def run(self, *words: str, at: int = 0) -> str:
        done = subprocess.run(self.command(*words, at=at), capture_output=True, text=True, check=False)
        if done.returncode:
            raise RuntimeError(f"{words}: {done.stderr}")
        return done.stdout

    def ask(self, method: str, path: str, body: object = None) -> Any:
        """Each thread keeps a connection while it is busy."""
        if time.monotonic() > getattr(self.local, "idle_from", 0):
            self.local.connection = http.client.HTTPConnection(self.addresses[0], timeout=120)
        self.local.idle_from = time.monotonic() + 1

        content = None if body is None else json.dumps(body).encode()
        self.local.connection.request(method, path, content, {"content-type": "application/json"})
        answer = self.local.connection.getresponse()
        text = answer.read()
        if answer.status >= 500:
            raise Unconfirmed(f"{method} {path}: {text!r}")
        if answer.status >= 400 and (method, answer.status) != ("GET", 404):
            raise RuntimeError(f"{method} {path}: {text!r}")
        return json.loads(text) if text and answer.status != 404 else None


def bucket_of(name: str) -> str:
    return "other" if name.startswith("other") else "main"


def path_of(kind: str, name: str, route: str = "datatypes") -> str:
    return f"/types/{kind}/buckets/{bucket_of(name)}/{route}/{name}" if kind in DATATYPES else f"/{kind}/{name}"


def write(cluster: Cluster, kind: str, writes: list[tuple[str, int]]) -> None:
    if kind == "chat":
        answer = cluster.ask("POST", "/chat/messages", {"messages": [{"user": name, "text": str(n)} for name, n in writes]})
    elif kind == "kv":
        puts = [{"op": "put", "bucket": bucket_of(name), "key": name, "value": str(n)} for name, n in writes]
        answer = cluster.ask("POST", "/kv/batch", {"operations": puts})
    elif kind == "search":
        answer = cluster.ask("POST", "/solr/books/update", [{"id": name, "n_i": n} for name, n in writes])
    else:
        [(name, n)] = writes
        bodies: dict[str, object] = {of: {"add": str(n)} for of in ("set", "gset", "hll")}
        bodies["map"] = {"update": {"sum_counter": n, "last_register": str(n)}}
        answer = cluster.ask("POST", path_of(kind, name), bodies.get(kind, n))
    if answer and answer.get("failed"):
        raise Unconfirmed(answer)


def delete(cluster: Cluster, kind: str, name: str) -> None:
    if kind == "chat":
        last = cluster.ask("GET", f"/chat/users/{name}/messages?before=end&limit=1")["messages"][0]["id"]
        cluster.ask("DELETE", f"/chat/users/{name}/messages?through={last}")
    elif kind == "search":
        cluster.ask("POST", "/solr/books/update", {"delete": name})
    else:
        cluster.ask("DELETE", f"/buckets/main/keys/{name}" if kind == "kv" else path_of(kind, name, "keys"))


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
    def __init__(self, cluster: Cluster, items: int) -> None:
        self.cluster, self.backups = cluster, f"{cluster.directory}/backups"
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
            batches += [(self.cluster, kind, rows[at : at + size]) for at in range(0, len(rows), size)]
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
                        write(self.cluster, key[0], [(key[1], self.model[key][-1])])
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
        said = json.loads(self.cluster.run("restore", self.backups, "--json", *options))
        return int(said["added"] + said["changed"] + said["removed"])

    def recover(self, *options: str) -> None:
        begun = time.monotonic()
        planned = self.restore(*options, "--dry-run")
        half_s = (time.monotonic() - begun) / 2

        words = self.cluster.command("restore", self.backups, *options)
        with subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as command:
            time.sleep(half_s)
            self.cluster.kill(2)
            time.sleep(0.5)
            command.kill()
        self.cluster.start(2)

        print(f"{options[0]}: {planned} items, {self.restore(*options)} of them after the kills", flush=True)
        if left := self.restore(*options):
            raise RuntimeError(f"another run has changed {left} items")

    def read(self, kind: str, name: str) -> object:
        answer = self.cluster.ask("GET", path_of(kind, name))
        return (answer["value"] if answer and kind in DATATYPES else answer) or None

    def check(self) -> None:
        single = [key for key in self.model if key[0] not in BATCHED]
        found: dict[Key, Any] = dict(zip(single, in_parallel(self.read, single), strict=True))
        for line in map(json.loads, self.cluster.run("export").splitlines()):
            if "type" not in line:
                fields = line.get("document", line)
                name, number = {"chat": ("user", "text"), "kv": ("key", "value"), "search": ("id", "n_i")}[line["module"]]
                found.setdefault((line["module"], fields[name]), []).append(int(fields[number]))

        for key in self.model.keys() | found.keys():
            numbers = self.model.get(key, [])
            allowed = [numbers, numbers[:-1]] if key in self.unsure else [numbers]
            if found.get(key) not in [shown(key[0], some) for some in allowed]:
                raise RuntimeError(f"{key} has {found.get(key)} after the writes {numbers}")
        print(f"  all {len(self.model)} keys are right", flush=True)

    def run(self) -> None:
        keys = list(self.saved)
        self.add(self.saved)
        print(self.cluster.run("backup", self.backups), end="", flush=True)

        # Logs, sums and data types also get writes after their deletion, and have to keep both.
        deleted = set(keys[::10])
        self.add({key: [30] for key in keys[1::10]} | {(kind, "new"): [40] for kind in SHARES})
        in_parallel(delete, [(self.cluster, *key) for key in deleted])
        with self.load([key for key in keys if key not in deleted or key[0] in ["chat", "sums", *DATATYPES]]):
            self.recover("--undelete")
        self.check()

        in_parallel(delete, [(self.cluster, *key) for key in keys[2::10]])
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

    with tempfile.TemporaryDirectory() as directory:
        cluster = Cluster(options.program, directory)
        try:
            for number in range(3):
                cluster.start(number)
            commands = ["cluster plan", "cluster commit", "wait settled --timeout 120s", "search index create books"]
            for command in commands + [f"bucket-type create {kind} datatype={kind} --activate" for kind in DATATYPES]:
                cluster.run(*command.split())
            Drill(cluster, options.items).run()
        finally:
            for number in cluster.nodes:
                cluster.kill(number)


if __name__ == "__main__":
    main()
