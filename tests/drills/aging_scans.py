"""The scans of aging.py. Each has the same live rows before and after its removals."""

import abc
import itertools
from collections.abc import Iterator
from typing import Any

from aging_load import Request, send_all
from nodes import Node, require, wait_until

PAGE, LIVE_ROWS = 20, 200
# A call may make 1000 timers and events, and the probe always publishes one event.
BATCH_ROWS = 999


def batches(rows: int) -> Iterator[range]:
    return (range(first, min(first + BATCH_ROWS, rows)) for first in range(0, rows, BATCH_ROWS))


class Scan(abc.ABC):
    needs_entities = True

    def __init__(self, node: Node) -> None:
        self.node, self.numbers = node, itertools.count()

    def prepare(self) -> None:
        """Creates the live rows."""
        for _ in range(LIVE_ROWS):
            self.write()

    @abc.abstractmethod
    def write(self) -> None:
        """A light write. It removes a row, so the store never finds the keyspace at rest."""

    @abc.abstractmethod
    def age(self, rows: int) -> None:
        """Creates and removes rows where the scan passes."""

    @abc.abstractmethod
    def run(self) -> None:
        """The operation that is measured."""

    def read_page(self, path: str, field: str) -> None:
        found = len(self.node.json(path)[field])
        require(found == PAGE, f"{path} has {found} {field}, not {PAGE}")


class EntityIndex(Scan):
    """The first page of an index whose terms only rise, like timestamps."""

    def update(self) -> Request:
        number = next(self.numbers)
        return Request("POST", f"/notes/k{number % LIVE_ROWS}/put", {"text": f"{number:016}"})

    def write(self) -> None:
        self.node.must(*self.update())

    def age(self, rows: int) -> None:
        send_all([self.node], (self.update() for _ in range(rows)))

    def run(self) -> None:
        self.read_page(f"/notes/by_start?limit={PAGE}", "entries")


class Queue(Scan):
    """The front of a queue. `pop_front` knows its row, so this lists the elements, which has to search for it."""

    rotation = Request("POST", "/lists/queue/rotate", {"text": "x" * 100})

    def prepare(self) -> None:
        self.node.must("POST", "/lists/queue/fill", {"count": LIVE_ROWS})

    def write(self) -> None:
        self.node.must(*self.rotation)

    def age(self, rows: int) -> None:
        send_all([self.node], itertools.repeat(self.rotation, rows))

    def run(self) -> None:
        self.read_page(f"/admin/backup/entities/elements?entity=lists&key=queue&field=log&limit={PAGE}", "elements")


class Timers(Scan):
    """A timer that fires at once. The search for the next one meets the cancelled timers of tomorrow."""

    def change(self, key: str, also: object) -> None:
        self.node.must("POST", f"/probes/{key}/change", {"token": 0, "also": [also]})

    def write(self) -> None:
        key = f"light{next(self.numbers) % LIVE_ROWS}"
        self.change(key, {"timers": 1})
        self.change(key, "delete")

    def age(self, rows: int) -> None:
        for batch in batches(rows):
            self.change(f"old{batch.start}", {"timers": len(batch)})
        for batch in batches(rows):
            self.change(f"old{batch.start}", "delete")

    def run(self) -> None:
        key = f"due{next(self.numbers)}"
        self.change(key, {"timer": 0})
        wait_until("the timer fires", lambda: self.node.json(f"/probes/{key}/count") == 2, pause=0.002)
        self.change(key, "delete")


class KvIndex(Scan):
    """The first page of an index whose removed terms are below the live ones."""

    needs_entities = False
    first_live_term = 10**12

    def put(self, key: str, *terms: int) -> None:
        headers = {"x-riak-index-seen_int": ", ".join(map(str, terms))} if terms else {}
        self.node.must("PUT", f"/buckets/drill/keys/{key}", {}, headers)

    def write(self) -> None:
        number = next(self.numbers)
        self.put(f"k{number % LIVE_ROWS}", self.first_live_term + number)

    def age(self, rows: int) -> None:
        for batch in batches(rows):
            self.put(f"old{batch.start}", *batch)
        for batch in batches(rows):
            self.put(f"old{batch.start}")

    def run(self) -> None:
        self.read_page(f"/buckets/drill/index/seen_int/0/{2 * self.first_live_term}?max_results={PAGE}", "keys")


class Chat(Scan):
    """A log whose older messages are deleted, read from both ends, and its user in the list of users."""

    needs_entities = False

    def send(self, user: str, count: int) -> Any:
        """Returns the last id."""
        answer = self.node.must("POST", "/chat/messages", {"messages": [{"user": user, "text": "hello"}] * count})
        require(not answer.json()["failed"], f"a batch is not stored: {answer}")
        return answer.json()["results"][-1]["id"]

    def send_and_delete(self, user: str, count: int) -> None:
        self.node.must("DELETE", f"/chat/users/{user}/messages?through={self.send(user, count)}")

    def prepare(self) -> None:
        self.send("ann", PAGE)

    def write(self) -> None:
        self.send_and_delete(f"light{next(self.numbers) % PAGE}", 1)

    def age(self, rows: int) -> None:
        for batch in batches(rows):
            self.send_and_delete("ann", len(batch))
        self.prepare()

    def run(self) -> None:
        self.read_page("/chat/users/ann/messages", "messages")
        self.read_page("/chat/users/ann/messages?before=end", "messages")
        require(self.node.json("/chat/users?prefix=ann")["users"], "ann is not listed")


SCANS: dict[str, type[Scan]] = {
    "entity-index": EntityIndex,
    "queue": Queue,
    "timers": Timers,
    "kv-index": KvIndex,
    "chat": Chat,
}
