"""The clients of disk.py. They use all modules, and know which values each read may return."""

import collections
import itertools
import json
import random
import threading
import time
import uuid
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Literal

from disk_cluster import clock
from nodes import JSON, UNSENT, Answer, Failure, Load, Node, once, wait_until

REQUESTS_PER_SECOND = 300
# Without a confirmed commit, a search may show an earlier value until the replicas are compared.
FOUND_WITHIN_SECONDS = 45

Outcome = Literal["done", "refused", "unknown"]


def each(work: Callable[[Any], object], items: Iterable[object]) -> None:
    pool = ThreadPoolExecutor(8)
    try:
        list(pool.map(work, items))
    finally:
        pool.shutdown(cancel_futures=True)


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

    def write(self, nodes: Sequence[Node]) -> None:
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
        self.counts.add(self.module, f"reads with status {answer.status}" if answer.arrived else "reads unanswered")
        return False


def failed_write(answer: Answer) -> Outcome:
    return "refused" if answer.status in (UNSENT, 503) or 400 <= answer.status < 500 else "unknown"


class Account(Key):
    module, empty = "entities", 0
    # The idempotency key, the cents and the reply of the last deposit.
    last: tuple[str, int, int] | None = None

    def deposit(self, node: Node, key: str, cents: int, reply: int) -> Answer:
        answer = node.ask("POST", f"/accounts/{self.name}/deposit?timeout=5000", {"cents": cents}, once(key))
        if answer.status in (200, 409):
            self.check(node, f"a deposit of {cents}", answer.json(), [reply])
        return answer

    def write(self, nodes: Sequence[Node]) -> None:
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
        answer = node.ask("GET", f"/accounts/{self.name}/balance?timeout=5000")
        return self.check_read(node, answer.json()) if answer.status == 200 else self.failed_read(answer)


class ChatUser(Key):
    """The value is the texts of the messages, in their order."""

    module, empty = "chat", ()

    def __init__(self, name: str, counts: "Counts") -> None:
        super().__init__(name, counts)
        self.ids: dict[str, str] = {}

    def write(self, nodes: Sequence[Node]) -> None:
        node, path = random.choice(nodes), f"/chat/users/{self.name}/messages?timeout=5000"
        # A log stays shorter than a page.
        if random.randrange(50) < len(self.value):
            last = random.randrange(len(self.value))
            answer = node.ask("DELETE", f"{path}&through={self.ids[self.value[last]]}")
            self.record(node, answer, "done" if answer.status == 204 else failed_write(answer), self.value[last + 1 :])
            return

        text = self.next_text()[:40]
        answer = node.ask("POST", path, {"text": text})
        outcome = failed_write(answer)
        if answer.status == 201:
            self.ids[text] = answer.json()["id"]
            outcome = "unknown" if answer.json().get("alone") else "done"
        self.record(node, answer, outcome, (*self.value, text))

    def read(self, node: Node) -> bool:
        answer = node.ask("GET", f"/chat/users/{self.name}/messages?timeout=5000")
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

    def write(self, nodes: Sequence[Node]) -> None:
        node = random.choice(nodes)
        value = None if self.value and random.random() < 0.2 else self.next_text()
        answer = node.ask("PUT", self.path(), json.dumps(value), JSON) if value else node.ask("DELETE", self.path())
        if answer.status == 404:
            self.check(node, "a delete", None, [self.value])

        outcome = failed_write(answer)
        if "x-ringwork-alone" in answer.headers or answer.headers.get("x-ringwork-outcome") == "unknown":
            outcome = "unknown"
        elif answer.status == 204:
            outcome = "done"
        self.record(node, answer, outcome, value)

    def read(self, node: Node) -> bool:
        answer = node.ask("GET", self.path())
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

    def write(self, nodes: Sequence[Node]) -> None:
        node, commit = random.choice(nodes), random.random() < 0.05
        value = None if self.value and random.random() < 0.2 else self.next_text()
        body = [{"id": self.name, "value_s": value}] if value else {"delete": [self.name]}
        answer = node.ask("POST", f"/solr/drill/update?commit={str(commit).lower()}", body)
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
        answer = node.ask("GET", f"/solr/drill/get?id={self.name}")
        if answer.status != 200:
            return self.failed_read(answer)
        return self.check_read(node, (answer.json()["doc"] or {}).get("value_s"))

    def search(self, node: Node) -> bool:
        earlier = [value for value, until in self.replaced if time.monotonic() < until]
        answer = node.ask("GET", f"/solr/drill/select?q=id:{self.name}&fl=id,value_s")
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
    def __init__(self, nodes: Sequence[Node]) -> None:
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

    def running(self, count: int) -> Load[None]:
        return Load([lambda: self.run(count / REQUESTS_PER_SECOND)] * count, self.ended)

    def verify(self, nodes: Sequence[Node]) -> None:
        each(lambda pair: pair[0].verify(pair[1]), itertools.product(self.keys, nodes))
