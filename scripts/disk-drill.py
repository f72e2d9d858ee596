#!/usr/bin/env python3
"""Damages the files of real nodes, which must heal without a command and lose nothing. Needs Linux with glibc, and cc.

The program is examples/bank.rs, built with `--features entities`. Without the name of a part, all run.

- heal: under load, one node after the other is killed or loses power, and one of its files is damaged.
- pairs: tables are damaged on two nodes of three at the same time.
- syncs: counts the syncs of a first start, and times a join on slow disks.
- scrub: measures the share of a loaded node's CPU that goes to checking ten million stored items, without a pause.

Each client has keys of its own, and does not write a key again after an unknown outcome. So a read has one right answer,
or two after an unknown outcome. A write that one node confirmed alone counts as unknown, because that disk may be next.
"""

import argparse
import collections
import contextlib
import dataclasses
import http.client
import importlib
import itertools
import json
import mmap
import os
import random
import shutil
import signal
import socket
import statistics
import struct
import subprocess
import sys
import tempfile
import threading
import time
import uuid
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Literal

# An import statement would make mypy check that script, which has no annotations.
wait_until: Callable[[str, Callable[[], object]], None] = importlib.import_module("local_nodes").wait_until

PORTS = range(25000, 25400)
REQUESTS_PER_SECOND = 300
WHOLE_WITHIN_SECONDS = 90
# Without a confirmed commit, a search may show an earlier value until the replicas are compared.
FOUND_WITHIN_SECONDS = 45
SYNCS_MAX, SYNC_DELAY_MS, JOINED_WITHIN_SECONDS = 100, 120, 30
SCRUBBED_ITEMS, SCRUB_SHARE_MAX = 10_000_000, 0.02
PAGE_BYTES = 4096
# In place of a status: there was no connection, or it broke.
UNSENT, UNANSWERED = 0, 1
# `struct disk` of disk-drill.c: the offsets of its fields, and one of its journals.
SYNCS_AT, DELAY_AT, JOURNALS_AT, JOURNALS, JOURNAL = 0, 8, 16, 1021, struct.Struct("3q")
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("RINGWORK")}

# For each kind of file, its weight and its pattern in the data directory. No pattern reaches into `store.damaged`.
FILES = {
    "journal": (10, "store/*.wal"),
    "table": (10, "store/keyspaces/*/tables/*"),
    "current": (2, "store/keyspaces/*/current"),
    "keyspace-version": (2, "store/keyspaces/*/v[0-9]*"),
    "keyspace-name": (1, "store/keyspaces/*/name"),
    "keyspace": (2, "store/keyspaces/*"),
    "store-version": (1, "store/version"),
    "store-other": (2, "store/*"),
    "search": (2, "search/**/*"),
    **{name: (1, name) for name in ("ring", "metadata", "uptime", "layout", "place", "commit-mark", "identity")},
}

Outcome = Literal["done", "refused", "unknown"]


class Failure(Exception):
    """The program did not do what it must."""


def clock() -> str:
    """The time as the logs have it."""
    now = time.time()
    return f"{time.strftime('%H:%M:%S', time.gmtime(now))}.{int(now % 1 * 1000):03}"


def free_addresses() -> Iterator[str]:
    for port in random.sample(PORTS, len(PORTS)):
        try:
            for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                with socket.socket(type=kind) as probe:
                    probe.bind(("127.0.0.1", port))
        except OSError:
            continue
        yield f"127.0.0.1:{port}"


def each(work: Callable[[Any], object], items: Iterable[object]) -> None:
    pool = ThreadPoolExecutor(8)
    try:
        list(pool.map(work, items))
    finally:
        pool.shutdown(cancel_futures=True)


@dataclasses.dataclass
class Answer:
    status: int
    text: str
    headers: dict[str, str] = dataclasses.field(default_factory=dict)

    def json(self) -> Any:
        return json.loads(self.text)


class Node:
    def __init__(self, program: str, data: Path, addresses: Iterator[str], flags: list[str]) -> None:
        self.program, self.data, self.name, self.flags = program, data, data.name, flags
        self.http, self.cluster = next(addresses), next(addresses)
        self.log, self.boot_id = data.with_suffix(".log"), data.with_suffix(".boot")
        self.boot_id.write_text(f"{uuid.uuid4()}\n")

        self.process: subprocess.Popen[bytes] | None = None
        self.starts = 0
        # The service manager does not start the node while another thread has this lock.
        self.lock = threading.RLock()
        self.local = threading.local()

        with data.with_suffix(".disk").open("w+b") as file:
            file.truncate(JOURNALS_AT + JOURNALS * JOURNAL.size)
            self.disk = mmap.mmap(file.fileno(), 0)

    def runs(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def start(self) -> None:
        command = [self.program, "start", "--name", self.name, "--data-dir", str(self.data)]
        command += ["--http", self.http, "--cluster", self.cluster, *self.flags]
        library = {"LD_PRELOAD": str(self.data.parent / "disk-drill.so"), "DRILL_BOOT": str(self.boot_id)}
        library["DRILL_DISK"] = str(self.data.with_suffix(".disk"))

        self.note(f"start after exit code {self.process.returncode}" if self.process else "first start")
        self.starts += 1
        with self.log.open("a") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log, env=ENVIRONMENT | library)

    @contextlib.contextmanager
    def stopped(self, how: signal.Signals) -> Iterator[None]:
        with self.lock:
            if self.process:
                self.process.send_signal(how)
                self.process.wait(120)
            yield

    def lose_power(self) -> int:
        """Drops what the stopped node had not synced of its journals, and returns the number of bytes."""
        ranges = {inode: (begin, end) for inode, begin, end in JOURNAL.iter_unpack(self.disk[JOURNALS_AT:])}
        dropped = 0
        for path in self.data.glob("store/*.wal"):
            begin, end = ranges.get(path.stat().st_ino, (0, 0))
            zeros = bytes(max(min(end, path.stat().st_size) - begin, 0))
            overwrite(path, begin, zeros)
            dropped += len(zeros)

        self.disk[JOURNALS_AT:] = bytes(JOURNALS * JOURNAL.size)
        self.boot_id.write_text(f"{uuid.uuid4()}\n")
        return dropped

    def note(self, text: str) -> None:
        with self.log.open("a") as log:
            log.write(f"drill {clock()}: {text}\n")

    def kept_files(self) -> set[tuple[str, str]]:
        return {(folder, name) for folder, _, names in os.walk(self.data / "store.damaged") for name in names}

    def ask(self, path: str, method: str = "GET", body: object = None, key: str = "") -> Answer:
        if getattr(self.local, "starts", None) != self.starts:
            self.local.starts, self.local.connection = self.starts, http.client.HTTPConnection(self.http, timeout=20)
        connection = self.local.connection
        headers = {} if body is None else {"content-type": "application/json"}
        headers |= {"idempotency-key": key} if key else {}

        try:
            connection.request(method, path, None if body is None else json.dumps(body).encode(), headers)
            answer = connection.getresponse()
            text = answer.read().decode(errors="replace")
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            return Answer(UNSENT if isinstance(error, ConnectionRefusedError) else UNANSWERED, repr(error))
        return Answer(answer.status, text, {name.lower(): value for name, value in answer.getheaders()})

    def is_ready(self) -> bool:
        return self.ask("/health/ready").status == 200

    def is_settled(self) -> bool:
        answer = self.ask("/admin/status")
        return answer.status == 200 and answer.json()["settled"] is True

    def attempt(self, line: str) -> subprocess.CompletedProcess[str]:
        command = [self.program, *line.split(), "--node", f"http://{self.http}"]
        return subprocess.run(command, capture_output=True, text=True, env=ENVIRONMENT, timeout=180, check=False)

    def run(self, line: str) -> None:
        done = self.attempt(line)
        if done.returncode:
            raise Failure(f"`{line}` at {self.name}: {done.stdout}{done.stderr}")


class Cluster:
    """Nodes, and a service manager that starts each of them whenever it does not run."""

    def __init__(self, program: str, directory: Path, settings: list[str]) -> None:
        self.program, self.directory, self.addresses = program, directory, free_addresses()
        self.flags = [word for setting in settings for word in ("--set", setting)]
        self.nodes: list[Node] = []

        directory.mkdir()
        source = Path(__file__).with_suffix(".c")
        subprocess.run(["cc", "-O2", "-shared", "-fPIC", source, "-o", directory / "disk-drill.so", "-ldl"], check=True)

        self.ended = threading.Event()
        self.manager = threading.Thread(target=self.manage)
        self.manager.start()

    def manage(self) -> None:
        while not self.ended.wait(0.1):
            for node in self.nodes:
                if node.lock.acquire(blocking=False):
                    try:
                        if not node.runs():
                            node.start()
                    finally:
                        node.lock.release()

    def close(self) -> None:
        self.ended.set()
        self.manager.join()
        for node in self.nodes:
            with node.stopped(signal.SIGKILL):
                node.note("end")

    def add(self) -> Node:
        flags = self.flags + (["--join", self.nodes[0].cluster] if self.nodes else [])
        node = Node(self.program, self.directory / f"n{len(self.nodes) + 1}", self.addresses, flags)
        self.nodes.append(node)
        return node

    def grow(self, size: int) -> None:
        """Starts further nodes, and plans their joins."""

        def is_planned() -> bool:
            plan = json.loads(self.nodes[0].attempt("cluster plan --json").stdout or "{}")
            return len(plan.get("changes", [])) == size - 1

        while len(self.nodes) < size:
            self.add()
        wait_until("all nodes are ready, and their joins planned", lambda: is_planned() and self.are_ready())

    def are_ready(self) -> bool:
        return all(node.is_ready() for node in self.nodes)

    def form(self, size: int) -> None:
        first = self.add()
        wait_until("n1 is ready", first.is_ready)
        if first.boot_id.read_bytes().strip() not in (first.data / "identity").read_bytes():
            raise Failure("n1 has not read its boot id through the library of the drill")

        self.grow(size)
        first.run("cluster commit")
        wait_until("the joins are done", lambda: all(node.is_settled() for node in self.nodes))
        wait_until("the groups are created", lambda: first.ask("/accounts/nobody/balance").status == 200)
        first.run("search index create drill")
        wait_until("the index answers", lambda: all(n.ask("/solr/drill/select?q=*:*").status == 200 for n in self.nodes))
        self.wait_whole(first)

    def starts(self) -> collections.Counter[str]:
        return collections.Counter({node.name: node.starts for node in self.nodes})

    def obstacle(self, asked: Node) -> str:
        """Why the cluster is not whole, or nothing."""
        starts = self.starts()
        for node in self.nodes:
            if not node.is_ready():
                return f"{node.name} is not ready"
        for node in self.nodes:
            if not node.is_settled():
                return f"{node.name} is not settled"

        for node in self.nodes:
            answer = node.ask("/admin/entities")
            if answer.status != 200:
                return f"/admin/entities at {node.name}: {answer.text}"
            states = collections.Counter(group["state"] for group in answer.json()["groups"])
            if set(states) != {"ok"}:
                return f"the groups at {node.name} are {dict(states)}"

        doctor = asked.attempt("doctor")
        if doctor.returncode:
            return f"doctor at {asked.name} says:\n{doctor.stdout}{doctor.stderr}"
        return "" if starts == self.starts() and all(node.runs() for node in self.nodes) else "a node has ended"

    def wait_whole(self, asked: Node, other_obstacle: Callable[[], str] = str) -> None:
        deadline = time.monotonic() + WHOLE_WITHIN_SECONDS
        while obstacle := other_obstacle() or self.obstacle(asked):
            if time.monotonic() > deadline:
                raise Failure(f"not whole after {WHOLE_WITHIN_SECONDS} s: {obstacle}; starts: {dict(self.starts())}")
            time.sleep(0.15)


class Key:
    """A key of one client, and the values that a read of it may return."""

    module = ""
    empty: Any = None

    def __init__(self, name: str, counts: "Counts") -> None:
        self.name, self.counts = name, counts
        self.value = self.empty
        # The value of a write with an unknown outcome. The key is not written after that.
        self.unknown: list[object] = []
        self.written = [self.empty]
        self.history: collections.deque[str] = collections.deque(maxlen=6)

    def write(self, nodes: list[Node]) -> None:
        raise NotImplementedError

    def read(self, node: Node) -> bool:
        """Checks a read, and returns whether it was answered in full."""
        raise NotImplementedError

    def verify(self, node: Node) -> None:
        wait_until(f"{node.name} answers for {self.module} key {self.name}", lambda: self.read(node))

    def next_text(self) -> str:
        return f"{self.name}v{len(self.written)}x{random.randbytes(random.randrange(4, 100)).hex()}"

    def record(self, node: Node, answer: Answer, outcome: Outcome, value: object) -> None:
        self.counts.add(self.module, {"done": "acknowledged writes"}.get(outcome, f"{outcome} writes"))
        if outcome == "refused":
            return

        self.history.append(f"{clock()} at {node.name}, {outcome} ({answer.status}): {value!r:.200}")
        self.written.append(value)
        if outcome == "done":
            self.value = value
        else:
            self.unknown.append(value)

    def check(self, node: Node, what: str, found: object, allowed: list[Any]) -> None:
        if found not in allowed:
            said = f"{clock()}: {what} of {self.module} key {self.name} at {node.name} gives {found!r}"
            raise Failure("\n  ".join([f"{said}, not one of {allowed!r:.2000}. Its last writes:", *self.history]))

    def check_read(self, node: Node, found: object, degraded: bool = False) -> bool:
        self.check(node, "a read", found, self.written if degraded else [self.value, *self.unknown])
        self.counts.add(self.module, "degraded reads" if degraded else "checked reads")
        return not degraded

    def failed_read(self, answer: Answer) -> bool:
        self.counts.add(self.module, f"reads with status {answer.status}" if answer.status > UNANSWERED else "reads unanswered")
        return False


def failed_write(answer: Answer) -> Outcome:
    return "refused" if answer.status in (UNSENT, 503) or 400 <= answer.status < 500 else "unknown"


class Account(Key):
    module, empty = "entities", 0
    # The idempotency key, the cents and the reply of the last deposit.
    last: tuple[str, int, int] | None = None

    def deposit(self, node: Node, key: str, cents: int, reply: int) -> Answer:
        answer = node.ask(f"/accounts/{self.name}/deposit?timeout=5000", "POST", {"cents": cents}, key)
        if answer.status in (200, 409):
            self.check(node, f"a deposit of {cents}", answer.json(), [reply])
        return answer

    def write(self, nodes: list[Node]) -> None:
        if self.last and random.random() < 0.1:
            self.deposit(random.choice(nodes), *self.last)
            return

        key, cents = uuid.uuid4().hex, random.randrange(1, 1_000_000)
        outcome: Outcome = "refused"
        for node in random.choices(nodes, k=4):
            answer = self.deposit(node, key, cents, self.value + cents)
            if answer.status == 200:
                outcome, self.last = "done", (key, cents, self.value + cents)
                break
            outcome = "unknown" if outcome == "unknown" else failed_write(answer)
        self.record(node, answer, outcome, self.value + cents)

    def read(self, node: Node) -> bool:
        answer = node.ask(f"/accounts/{self.name}/balance?timeout=5000")
        return self.check_read(node, answer.json()) if answer.status == 200 else self.failed_read(answer)


class ChatUser(Key):
    """The value is the texts of the messages, in their order."""

    module, empty = "chat", ()

    def __init__(self, name: str, counts: "Counts") -> None:
        super().__init__(name, counts)
        self.ids: dict[str, str] = {}

    def write(self, nodes: list[Node]) -> None:
        node, path = random.choice(nodes), f"/chat/users/{self.name}/messages?timeout=5000"
        # A log stays shorter than a page.
        if random.randrange(50) < len(self.value):
            last = random.randrange(len(self.value))
            answer = node.ask(f"{path}&through={self.ids[self.value[last]]}", "DELETE")
            self.record(node, answer, "done" if answer.status == 204 else failed_write(answer), self.value[last + 1 :])
            return

        text = self.next_text()[:40]
        answer = node.ask(path, "POST", {"text": text})
        outcome = failed_write(answer)
        if answer.status == 201:
            self.ids[text] = answer.json()["id"]
            outcome = "unknown" if answer.json().get("alone") else "done"
        self.record(node, answer, outcome, (*self.value, text))

    def read(self, node: Node) -> bool:
        answer = node.ask(f"/chat/users/{self.name}/messages?timeout=5000")
        if answer.status != 200:
            return self.failed_read(answer)

        texts = tuple(message["text"] for message in answer.json()["messages"])
        if not answer.json().get("degraded"):
            return self.check_read(node, texts)

        for text in texts:
            self.check(node, "a degraded read", text, list(set(itertools.chain(*self.written))))
        self.counts.add(self.module, "degraded reads")
        return False


class KvObject(Key):
    module = "kv"

    def path(self) -> str:
        return f"/buckets/drill/keys/{self.name}?timeout=5000"

    def write(self, nodes: list[Node]) -> None:
        node = random.choice(nodes)
        value = None if self.value and random.random() < 0.2 else self.next_text()
        answer = node.ask(self.path(), "PUT" if value else "DELETE", value)
        if answer.status == 404:
            self.check(node, "a delete", None, [self.value])

        outcome = failed_write(answer)
        if "x-ringwork-alone" in answer.headers or answer.headers.get("x-ringwork-outcome") == "unknown":
            outcome = "unknown"
        elif answer.status == 204:
            outcome = "done"
        self.record(node, answer, outcome, value)

    def read(self, node: Node) -> bool:
        answer = node.ask(self.path())
        if answer.status not in (200, 300, 404):
            return self.failed_read(answer)

        found = answer.json() if answer.status == 200 else None if answer.status == 404 else answer.text
        return self.check_read(node, found, "x-ringwork-degraded" in answer.headers)


class Document(Key):
    module = "search"

    def __init__(self, name: str, counts: "Counts") -> None:
        super().__init__(name, counts)
        # Replaced values, each with the time until which a search may show it.
        self.replaced: list[tuple[object, float]] = []

    def write(self, nodes: list[Node]) -> None:
        node, commit = random.choice(nodes), random.random() < 0.05
        value = None if self.value and random.random() < 0.2 else self.next_text()
        body = [{"id": self.name, "value_s": value}] if value else {"delete": [self.name]}
        answer = node.ask(f"/solr/drill/update?commit={str(commit).lower()}", "POST", body)
        if answer.status != 200:
            self.record(node, answer, "refused" if answer.status == UNSENT else "unknown", value)
            return

        self.replaced.append((self.value, time.monotonic() + FOUND_WITHIN_SECONDS))
        self.record(node, answer, "done", value)
        if commit and "warning" not in answer.json()["responseHeader"]:
            self.replaced.clear()
            self.history.append("with a confirmed commit")
            self.search(random.choice(nodes))

    def get(self, node: Node) -> bool:
        answer = node.ask(f"/solr/drill/get?id={self.name}")
        if answer.status != 200:
            return self.failed_read(answer)
        return self.check_read(node, (answer.json()["doc"] or {}).get("value_s"))

    def search(self, node: Node) -> bool:
        earlier = [value for value, until in self.replaced if time.monotonic() < until]
        answer = node.ask(f"/solr/drill/select?q=id:{self.name}&fl=id,value_s")
        if answer.status != 200:
            return self.failed_read(answer)

        values = [document.get("value_s") for document in answer.json()["response"]["docs"]]
        found = values[0] if len(values) == 1 else values or None
        self.check(node, "a search", found, [self.value, *self.unknown, *earlier])
        self.counts.add(self.module, "checked searches")
        return found in [self.value, *self.unknown]

    def read(self, node: Node) -> bool:
        return self.search(node) if random.random() < 0.5 else self.get(node)

    def verify(self, node: Node) -> None:
        wait_until(f"{node.name} answers for document {self.name}", lambda: self.get(node))
        wait_until(f"{node.name} finds document {self.name} as it is now", lambda: self.search(node))


MODULES: list[type[Key]] = [Account, ChatUser, KvObject, Document]


class Counts:
    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.modules = {kind.module: collections.Counter[str]() for kind in MODULES}

    def add(self, module: str, what: str) -> None:
        with self.lock:
            self.modules[module][what] += 1

    def report(self) -> None:
        for module, counts in self.modules.items():
            print(f"  {module}: {', '.join(f'{count} {what}' for what, count in sorted(counts.items()))}")
            if not counts["acknowledged writes"] or not counts["checked reads"]:
                raise Failure(f"nothing of {module} was checked")


class Clients:
    def __init__(self, nodes: list[Node]) -> None:
        self.nodes, self.counts, self.ended = nodes, Counts(), threading.Event()
        self.keys: list[Key] = []

    def new_key(self, kind: type[Key]) -> Key:
        key = kind(f"k{random.randbytes(10).hex()}", self.counts)
        self.keys.append(key)
        return key

    def run(self, pause: float) -> None:
        """Writes its newest keys and reads all, so that later writes do not hide the loss of old data."""
        own = {kind: [self.new_key(kind)] for kind in MODULES}
        while not self.ended.wait(random.uniform(0, 2 * pause)):
            kind = random.choice(MODULES)
            keys = own[kind]
            if random.random() < 0.5:
                random.choice(random.choice([keys, keys[-2:]])).read(random.choice(self.nodes))
                continue

            key = random.choice(keys[-2:])
            if key.unknown or random.random() < 0.05:
                key = self.new_key(kind)
                keys.append(key)
            key.write(self.nodes)

    @contextlib.contextmanager
    def running(self, count: int) -> Iterator[None]:
        with ThreadPoolExecutor(count) as pool:
            futures = [pool.submit(self.run, count / REQUESTS_PER_SECOND) for _ in range(count)]
            for future in futures:
                future.add_done_callback(lambda _: self.ended.set())
            try:
                yield
            finally:
                self.ended.set()
                errors = [error for future in futures if (error := future.exception())]
                for error in errors:
                    print(error if isinstance(error, Failure) else repr(error))
        if errors:
            raise Failure("a client got a wrong answer")

    def verify(self, nodes: list[Node]) -> None:
        each(lambda pair: pair[0].verify(pair[1]), itertools.product(self.keys, nodes))


def overwrite(path: Path, at: int, content: bytes) -> None:
    with path.open("r+b") as file:
        file.seek(at)
        file.write(content)


def files_of(node: Node, kind: str) -> list[Path]:
    paths = sorted(path for path in node.data.glob(FILES[kind][1]) if path.is_dir() == (kind == "keyspace"))
    if kind == "store-other":
        return [path for path in paths if path.suffix != ".wal" and path.name != "version"]
    return paths


def damage_file(path: Path, chance: random.Random) -> str:
    if path.is_dir():
        shutil.rmtree(path)
        return "removed"

    content = path.read_bytes()
    used = len(content.rstrip(b"\0") if path.suffix == ".wal" else content)
    how = chance.choice(["flip", "zero", "cut", "remove"])
    if how == "remove" or not used:
        path.unlink()
        return "removed"

    near = chance.choice([0, chance.randrange(min(used, 64))])
    at = chance.choice([near, chance.randrange(used), used - 1 - near])
    if how == "cut":
        os.truncate(path, at)
        return f"cut at {at} of {used}"

    page = at - at % PAGE_BYTES
    if how == "zero" and any(before := content[page : page + PAGE_BYTES]):
        overwrite(path, page, bytes(len(before)))
        return f"page zeroed at {page} of {used}"

    overwrite(path, at, bytes([content[at] ^ 1 << chance.randrange(8)]))
    return f"bit flipped at {at} of {used}"


def damage(node: Node, kind: str, chance: random.Random) -> str:
    """Damages one file of that kind, and says how. Returns nothing if there is none."""
    while paths := files_of(node, kind):
        path = chance.choice(paths)
        # A node that runs can remove a table at any moment.
        with contextlib.suppress(FileNotFoundError):
            return f"{path.relative_to(node.data)} {damage_file(path, chance)}"
    return ""


def restore_identity(node: Node, log_bytes: int) -> str:
    """If the node refuses to start, does what its message says."""
    starts = node.starts
    wait_until(f"{node.name} starts or refuses to", lambda: node.is_ready() or node.starts > starts + 1)
    if node.is_ready():
        return "it starts all the same"

    with node.stopped(signal.SIGKILL):
        said = [line for line in node.log.read_bytes()[log_bytes:].decode().splitlines() if not line.startswith("drill")]
        message = " ".join(line for line in said if "identity" in line)
        if "identity.previous" in message and (node.data / "identity.previous").exists():
            (node.data / "identity.previous").replace(node.data / "identity")
            return "identity.previous put in place"
        if "copy" in message or "backup" in message:
            shutil.copy(node.data.with_suffix(".identity"), node.data / "identity")
            return "a copy put in place"
    raise Failure(f"{node.name} does not start, and does not say what to do: {said[-3:]}")


def disturb(node: Node, kinds: list[str], chance: random.Random) -> list[str]:
    """Ends the node and damages a file of one of these kinds. Returns what was done."""
    # Sorting by these times picks by weight, and has another kind ready if the node has no such file.
    kinds = sorted(kinds, key=lambda kind: chance.expovariate(FILES[kind][0]))
    wants_table = kinds[:1] == ["table"]
    compacts, loses_power, while_running = (chance.random() < share for share in (0.25, 0.5, 0.35))
    steps = []

    if compacts or (wants_table and not files_of(node, "table")):
        node.run("compact")
        time.sleep(chance.uniform(0, 0.5))
        steps.append("compact")

    if wants_table and while_running and (done := damage(node, "table", chance)):
        node.note(done)
        time.sleep(chance.uniform(0, 1))
        steps.append(f"{done} while it runs")
        kinds = []

    with node.stopped(signal.SIGKILL):
        steps.append(f"power loss ({node.lose_power()} bytes)" if loses_power else "kill")
        steps += itertools.islice(filter(None, (damage(node, kind, chance) for kind in kinds)), 1)
        node.note(", ".join(steps))
        log_bytes = node.log.stat().st_size

    if steps[-1].startswith("identity "):
        steps.append(restore_identity(node, log_bytes))
    return steps


def heal(directory: Path, arguments: argparse.Namespace) -> None:
    ring_size = 12 if 12 % arguments.nodes == 0 else 3 * arguments.nodes
    kinds = [] if arguments.no_damage else arguments.only or list(FILES)
    seconds, rounds_with_kept_files = [], 0

    with contextlib.closing(Cluster(arguments.program, directory, [f"cluster.ring_size={ring_size}"])) as cluster:
        cluster.form(arguments.nodes)
        for node in cluster.nodes:
            shutil.copy(node.data / "identity", node.data.with_suffix(".identity"))

        clients = Clients(cluster.nodes)
        with clients.running(arguments.clients):
            time.sleep(2)
            for number in range(1, arguments.rounds + 1):
                chance = random.Random(f"{arguments.seed} {number}")
                if clients.ended.wait(chance.uniform(0.3, 1)):
                    break

                node = chance.choice(cluster.nodes)
                starts, kept = cluster.starts(), node.kept_files()
                print(f"round {number}, {clock()}, {node.name}: ", end="", flush=True)
                print(", ".join(disturb(node, kinds, chance)), end="; ", flush=True)

                begun = time.monotonic()
                cluster.wait_whole(node)
                seconds.append(time.monotonic() - begun)

                newly_kept = len(node.kept_files() - kept)
                rounds_with_kept_files += newly_kept > 0
                started = " ".join((cluster.starts() - starts).elements())
                print(f"whole after {seconds[-1]:.1f} s; started {started}; {newly_kept} files kept", flush=True)

        cluster.wait_whole(cluster.nodes[0])
        clients.verify(cluster.nodes)

    print(f"heal: {len(seconds)} rounds; {len(clients.keys)} keys are right at each of {arguments.nodes} nodes")
    clients.counts.report()
    print(f"  until whole: median {statistics.median(seconds):.1f} s, longest {max(seconds):.1f} s")
    print(f"  {rounds_with_kept_files} rounds left files in store.damaged")


def partitions_of(key: Key, node: Node) -> set[int]:
    if isinstance(key, Account):
        return {node.ask(f"/admin/backup/entities/key?entity=accounts&key={key.name}").json()["group"]}
    places = node.ask(f"/admin/ring/preflist?service=kv&bucket=drill&key={key.name}").json()["places"]
    return {place["partition"] for place in places}


def written_key(clients: Clients, kind: type[Key], avoided: set[int]) -> Key:
    """A new key with an acknowledged write, in none of these partitions or groups."""
    for _ in range(100):
        key = clients.new_key(kind)
        key.write(clients.nodes)
        if key.value and not partitions_of(key, clients.nodes[0]) & avoided:
            return key
    raise Failure(f"no write of {kind.module} is acknowledged")


def places_of(key: Key, node: Node) -> list[tuple[Path, int]]:
    """The tables that have the key, without those of the Raft logs, and its offset in each."""
    # A table leaves out the start that a key shares with the one before it, and compression can split the rest.
    markers, places = [key.name[start : start + 7].encode() for start in range(4, len(key.name) - 6)], []
    for path in files_of(node, "table"):
        with contextlib.suppress(FileNotFoundError):
            name = (path.parent.parent / "name").read_bytes()
            is_wanted = f"{key.module}.".encode() in name and b".65535." not in name
            if is_wanted and (at := max(map(path.read_bytes().find, markers))) >= 0:
                places.append((path, at))
    return places


def flush(key: Key, node: Node) -> None:
    def is_in_a_table() -> bool:
        node.run("compact")
        return bool(places_of(key, node))

    wait_until(f"{node.name} has {key.module} key {key.name} in a table", is_in_a_table)


def flip_in_tables(key: Key, node: Node) -> dict[Path, bytes]:
    """Returns the damaged tables with their content."""
    damaged = {}
    for path, at in places_of(key, node):
        content = bytearray(path.read_bytes())
        content[at] ^= 4
        overwrite(path, at, bytes([content[at]]))
        node.note(f"{path.relative_to(node.data)} bit flipped at {at}, in {key.module} key {key.name}")
        damaged[path] = bytes(content)

    if not damaged:
        raise Failure(f"no table of {node.name} has {key.module} key {key.name} any more")
    return damaged


def damage_pair(cluster: Cluster, clients: Clients, targets: list[tuple[Key, Node]], stops: bool, harms: bool) -> float:
    """Flips a bit in each key at its node, and checks all data afterwards. Returns the seconds until whole."""
    pair = [node for node in cluster.nodes if any(node is target for _, target in targets)]
    (third,) = (node for node in cluster.nodes if node not in pair)
    damaged: dict[Path, bytes] = {}

    def remaining_damage() -> str:
        for key, node in targets:
            key.read(node)
        for path, content in damaged.items():
            with contextlib.suppress(FileNotFoundError):
                if path.read_bytes() == content:
                    return f"{path} is still damaged"
        return ""

    for key, node in targets:
        flush(key, node)
    with contextlib.ExitStack() as stack:
        for node in pair if stops else []:
            stack.enter_context(node.stopped(signal.SIGTERM))
        for key, node in targets if harms else []:
            damaged |= flip_in_tables(key, node)

    begun = time.monotonic()
    cluster.wait_whole(pair[0], remaining_damage)
    seconds = time.monotonic() - begun
    clients.verify(cluster.nodes)

    # The two have healed only if they have everything without the third.
    with third.stopped(signal.SIGTERM):
        clients.verify(pair)
    cluster.wait_whole(third)
    return seconds


def pairs(directory: Path, arguments: argparse.Namespace) -> None:
    chance = random.Random(arguments.seed)
    settings = ["cluster.ring_size=12", "store.scrub_interval=2s"]
    cases: list[tuple[str, list[type[Key]], bool]] = [
        ("different partitions of kv", [KvObject], False),
        ("different groups", [Account], False),
        ("the same partition of kv and the same group", [KvObject, Account], True),
    ]

    with contextlib.closing(Cluster(arguments.program, directory, settings)) as cluster:
        cluster.form(3)
        clients = Clients(cluster.nodes)
        keys = [clients.new_key(kind) for kind in MODULES for _ in range(48)]
        for _ in range(3):
            each(lambda key: key.unknown or key.write(cluster.nodes), keys)
        each(lambda node: node.run("compact"), cluster.nodes)

        for (title, kinds, is_same), stops in itertools.product(cases, (False, True)):
            one, other = chance.sample(cluster.nodes, 2)
            targets = []
            for kind in kinds:
                key = written_key(clients, kind, set())
                targets += [(key, one), (key if is_same else written_key(clients, kind, partitions_of(key, one)), other)]

            print(f"{clock()}, {one.name} and {other.name} {'stopped' if stops else 'running'}: {title}", end="; ", flush=True)
            seconds = damage_pair(cluster, clients, targets, stops, not arguments.no_damage)
            print(f"whole after {seconds:.1f} s", flush=True)

    print(f"pairs: {len(clients.keys)} keys are right at each node")
    clients.counts.report()


def syncs(directory: Path, arguments: argparse.Namespace) -> None:
    with contextlib.closing(Cluster(arguments.program, directory, [])) as cluster:
        first = cluster.add()
        wait_until("n1 is ready", first.is_ready)
        (count,) = struct.unpack_from("q", first.disk, SYNCS_AT)
        print(f"syncs: {count} in a first start (limit {SYNCS_MAX})", flush=True)

        values = {f"/buckets/drill/keys/k{number}": f"value {number}" for number in range(300)}
        if any(first.ask(path, "PUT", value).status != 204 for path, value in values.items()):
            raise Failure("n1 has not acknowledged a write")
        cluster.grow(3)
        for node in cluster.nodes:
            struct.pack_into("q", node.disk, DELAY_AT, SYNC_DELAY_MS)

        begun = time.monotonic()
        first.run("cluster commit")
        wait_until("the joins are done", lambda: all(node.is_settled() for node in cluster.nodes))
        seconds = time.monotonic() - begun
        print(f"syncs: two nodes join in {seconds:.1f} s at {SYNC_DELAY_MS} ms a sync (limit {JOINED_WITHIN_SECONDS} s)")

        if any(cluster.nodes[-1].ask(path).text != json.dumps(value) for path, value in values.items()):
            raise Failure("a key is not right after the join")
        if not 0 < count <= SYNCS_MAX or seconds > JOINED_WITHIN_SECONDS:
            raise Failure("a limit is not kept")


def cpu_seconds(node: Node) -> tuple[float, float]:
    """The CPU time of the thread that checks the tables, and of all threads."""
    # The node may have closed an idle connection.
    wait_until(f"{node.name} answers", node.is_ready)
    threads = list(Path(f"/proc/{node.ask('/admin/status').json()['pid']}/task").iterdir())
    times = [((thread / "comm").read_text(), int((thread / "schedstat").read_text().split()[0]) / 1e9) for thread in threads]
    return sum(seconds for name, seconds in times if "scrub" in name), sum(seconds for _, seconds in times)


def metric(node: Node, name: str) -> float:
    return next(float(line.split()[1]) for line in node.ask("/metrics").text.splitlines() if line.startswith(f"ringwork_{name} "))


def scrub(directory: Path, arguments: argparse.Namespace) -> None:
    with contextlib.closing(Cluster(arguments.program, directory, ["store.scrub_interval=1s"])) as cluster:
        node = cluster.add()
        wait_until("n1 is ready", node.is_ready)

        def fill(number: int) -> None:
            messages = [{"user": f"u{(number + at) % 10_000}", "text": os.urandom(50).hex()} for at in range(1000)]
            answer = node.ask("/chat/messages", "POST", {"messages": messages})
            if answer.status != 200 or answer.json()["failed"]:
                raise Failure(f"a batch is not stored: {answer.text[:200]}")

        # A single node stores three copies of each message.
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(fill, range(0, SCRUBBED_ITEMS // 3 + 1, 1000)))

        before, verified_bytes = cpu_seconds(node), metric(node, "scrub_bytes_total")
        node.run("bench chat --duration 30s --read-share 0.5")
        checking, total = (now - then for now, then in zip(cpu_seconds(node), before, strict=True))
        verified_mib = (metric(node, "scrub_bytes_total") - verified_bytes) / 2**20
        print(f"scrub: {verified_mib:.0f} of {metric(node, 'store_bytes') / 2**20:.0f} MiB checked", end=" ")
        print(f"in {checking:.2f} of {total:.1f} s of CPU: {checking / total:.2%} (limit {SCRUB_SHARE_MAX:.0%})")

        if not verified_mib or checking / total > SCRUB_SHARE_MAX:
            raise Failure("a limit is not kept")


PARTS = {"heal": heal, "pairs": pairs, "syncs": syncs, "scrub": scrub}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=os.path.abspath)
    parser.add_argument("parts", nargs="*", metavar="part", help=", ".join(PARTS))
    parser.add_argument("--nodes", type=int, default=3, help="in heal")
    parser.add_argument("--rounds", type=int, default=100, help="of heal")
    parser.add_argument("--clients", type=int, default=50, help=f"in heal; together they send {REQUESTS_PER_SECOND} requests/s")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="for the choice of nodes and damage")
    parser.add_argument("--only", action="append", choices=FILES, metavar="KIND", help=f"of file, in heal: {', '.join(FILES)}")
    parser.add_argument("--no-damage", action="store_true", help="only stop the nodes, to test the drill itself")

    arguments = parser.parse_intermixed_args()
    if not set(arguments.parts) <= set(PARTS):
        parser.error(f"the parts are {', '.join(PARTS)}")
    if arguments.nodes < 3 or arguments.rounds < 1 or arguments.clients < 1:
        parser.error("it takes at least three nodes, one round and one client")
    if not shutil.which(arguments.program):
        parser.error(f"{arguments.program} is not a program")
    return arguments


def main() -> None:
    arguments = parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    directory = Path(tempfile.mkdtemp(prefix="disk-drill-"))
    print(f"seed {arguments.seed}, directories and logs in {directory}", flush=True)

    failed = []
    for name in dict.fromkeys(arguments.parts or PARTS):
        try:
            PARTS[name](directory / name, arguments)
        except (Failure, RuntimeError, subprocess.SubprocessError) as error:
            print(f"\n{name} FAILED: {error}", flush=True)
            failed.append(name)
        else:
            shutil.rmtree(directory / name)

    if failed:
        sys.exit(f"failed: {', '.join(failed)}. The directories and logs are kept in {directory}")
    directory.rmdir()
    print("all holds")


if __name__ == "__main__":
    main()
