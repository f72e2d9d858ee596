#!/usr/bin/env python3
"""100 clients update four keys while nodes pause, die, join and leave, and while the network splits.

The keys are a counter, a counter of Riak 1.4, a set, and a map with two counters and a set. What every node reads is
compared with the acknowledgements twice: after the splits, and at the end. Kills come after the first comparison,
because their unknown outcomes could hide a sum that is slightly too high.

Ends with 1 if there is a difference, if an update fails before the first fault, or if the run cannot be completed in
time. Needs root and `ip`: the clients and each node have network namespaces of their own.
"""

import argparse
import asyncio
import contextlib
import enum
import json
import os
import random
import shutil
import sys
import time
from collections import Counter, deque
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, TypeVar

from network import Network, cut_off
from nodes import (
    UNANSWERED,
    UNSENT,
    Answer,
    Failure,
    Node,
    Testbed,
    form,
    require,
    settle,
    wait_until,
)

CLIENTS, TURNS_AT_A_NODE, REFUSED_REMOVALS_MAX = 100, 200, 200
CALM_SECONDS, ANSWER_SECONDS, KEYED_ANSWER_SECONDS, MOVE_SECONDS, STEP_SECONDS = 5, 70, 1, 30, 180
# A node that has left ends only when its open requests have timed out.
UPDATE_TIMEOUT_MS = 20_000
PAUSE_SECONDS = (0.05, 0.1, 0.2, 0.6, 1.2, 3)
OLD_COUNTER = "/buckets/sums/counters/busy"
COUNTER, SET, MAP = (f"/types/{kind}/buckets/trial/datatypes/busy" for kind in ("counter", "set", "map"))
BEGUN = time.monotonic()
# These wait for nodes. Unlike asyncio's own threads, they do not delay the end of the nodes after an interrupt.
THREADS = ThreadPoolExecutor(2)

Result = TypeVar("Result")


class Outcome(enum.Enum):
    ACKNOWLEDGED = enum.auto()
    REFUSED = enum.auto()
    UNKNOWN = enum.auto()


def outcome_of(answer: Answer) -> Outcome:
    if answer.ok:
        return Outcome.ACKNOWLEDGED
    is_refused = answer.status == UNSENT or 300 <= answer.status < 500
    return Outcome.REFUSED if is_refused or answer.headers.get("x-ringwork-outcome") == "refused" else Outcome.UNKNOWN


class Connection:
    """Posts with keep-alive on the event loop. With threads and the usual client, the load would be 40 % lower."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    def close(self) -> None:
        if self.streams:
            self.streams[1].close()
        self.streams = None

    async def post(self, path: str, body: object, key: str | None, seconds: int) -> Answer:
        text = json.dumps(body)
        request = f"POST {path} HTTP/1.1\r\nhost: {self.node.http}\r\ncontent-type: application/json\r\n"
        request += f"idempotency-key: {key}\r\n" if key else ""
        request += f"content-length: {len(text)}\r\n\r\n{text}"

        status = UNSENT
        try:
            async with asyncio.timeout(seconds):
                if not self.streams or self.streams[0].at_eof():
                    self.close()
                    self.streams = await asyncio.open_connection(*self.node.http.split(":"))
                status = UNANSWERED
                self.streams[1].write(request.encode())
                return await self.answer(self.streams[0])
        except (OSError, asyncio.IncompleteReadError) as error:
            self.close()
            return Answer(status, type(error).__name__.encode())

    async def answer(self, reader: asyncio.StreamReader) -> Answer:
        first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().lower().splitlines()
        headers = {name: value for name, _, value in (line.partition(": ") for line in lines)}
        body = await reader.readexactly(int(headers.get("content-length", 0)))

        if headers.get("connection") == "close":
            self.close()
        return Answer(int(first[9:12]), body, headers)


async def in_thread(work: Callable[..., Result], *arguments: object) -> Result:
    return await asyncio.get_running_loop().run_in_executor(THREADS, work, *arguments)


def has_ended(node: Node) -> bool:
    code = node.process.poll()
    require(not code, f"{node.name} ended with {code}")
    return code == 0


def insist(node: Node, method: str, path: str, body: object = None) -> Answer:
    deadline = time.monotonic() + STEP_SECONDS
    while not (answer := node.ask(method, path, body)).ok:
        require(not has_ended(node) and time.monotonic() < deadline, f"{method} {path} at {node.name}: {answer}")
        time.sleep(0.1)
    return answer


def statuses(node: Node) -> dict[str, str]:
    return {member["name"]: member["status"] for member in insist(node, "GET", "/admin/members").json()["members"]}


async def commit(node: Node, done: Callable[[dict[str, str]], bool]) -> None:
    """Commits a change until `done` accepts the statuses of the members. A pause can hide that a commit has worked."""

    def is_committed() -> bool:
        node.commits(1)
        return done(statuses(node))

    await in_thread(wait_until, "the change is committed", is_committed, STEP_SECONDS, 0.1)


@dataclass
class Record:
    """The outcomes of the updates of a key, or of a field of the map."""

    name: str
    path: str
    map_field: str | None = None
    outcomes: Counter[Outcome] = field(default_factory=Counter)

    def update(self, change: Any) -> Any:
        return {"update": {self.map_field: change}} if self.map_field else change

    async def read(self, node: Node, query: str) -> Any:
        answer = (await in_thread(insist, node, "GET", self.path + query)).json()
        value = answer if self.path == OLD_COUNTER else answer["value"]
        return value.get(self.map_field) if self.map_field else value


class Sum(Record):
    def judge(self, value: int | None) -> tuple[int, str]:
        """Returns the sum, and what is wrong with it."""
        found, least = value or 0, self.outcomes[Outcome.ACKNOWLEDGED]
        most = least + self.outcomes[Outcome.UNKNOWN]
        if found < least:
            return found, f"{least - found} too low"
        return found, f"{found - most} too high" if found > most else ""


@dataclass
class Members(Record):
    present: set[str] = field(default_factory=set)
    possible: set[str] = field(default_factory=set)
    removed: set[str] = field(default_factory=set)
    to_remove_again: deque[str] = field(default_factory=deque)
    contexts: dict[str, str] = field(default_factory=dict)
    last_kept: float = 0

    def judge(self, value: list[str] | None) -> tuple[int, str]:
        """Returns the number of members, and what is wrong with them."""
        found = set(value or [])
        wrong = {
            "lost": self.present - found,
            "back after their removal": found & self.removed,
            "there although refused": found - self.present - self.possible - self.removed,
        }
        return len(found), "; ".join(f"{len(some)} {what}, such as {min(some)}" for what, some in wrong.items() if some)


class Client:
    """Stays at one node for a while: otherwise all clients would soon wait for the one that pauses."""

    def __init__(self, trial: "Trial", number: int) -> None:
        self.trial, self.number, self.turn = trial, number, 0
        self.random = random.Random(trial.random.random())
        self.connection = Connection(trial.nodes[number % len(trial.nodes)])
        self.held: dict[str, str] = {}

    def move(self) -> None:
        self.connection.close()
        others = [node for node in self.trial.nodes if node is not self.connection.node]
        self.connection = Connection(self.random.choice(others))

    async def run(self, over: asyncio.Event) -> None:
        while not over.is_set():
            if self.trial.slow:
                await asyncio.sleep(self.random.uniform(2, 8))
            self.turn += 1
            record, unique = self.random.choice(self.trial.records), f"{self.number}-{self.turn}"
            if isinstance(record, Sum):
                await self.increment(record, unique if self.trial.keyed else None)
            elif record.to_remove_again and self.random.random() < 0.1:
                await self.remove(record, record.to_remove_again.popleft())
            elif record.name in self.held:
                await self.remove(record, self.held.pop(record.name))
            else:
                await self.add(record, unique)
            if self.random.randrange(TURNS_AT_A_NODE) == 0:
                self.move()
        self.connection.close()

    async def send(
        self, record: Record, update: object, key: str | None = None, seconds: int = ANSWER_SECONDS, query: str = ""
    ) -> Answer:
        if key:
            # Both sides of a split network would take the increment, and compare only their last keys.
            query += "&pw=quorum"
        path = f"{record.path}?timeout={UPDATE_TIMEOUT_MS}{query}"
        answer = await self.connection.post(path, update, key, seconds)

        if not answer.ok:
            if key and answer.status == UNANSWERED:
                self.trial.given_up += 1
            else:
                # The text of a 412 names the member.
                self.trial.failures["412 the member is not there" if answer.status == 412 else str(answer)[:150]] += 1
            if key or not answer.arrived or b'"stopping"' in answer.body:
                self.move()
            await asyncio.sleep(0.02)
        return answer

    async def increment(self, record: Sum, key: str | None) -> None:
        seconds = KEYED_ANSWER_SECONDS if key else ANSWER_SECONDS
        answer = await self.send(record, record.update(1), key, seconds)
        while key and not answer.ok:
            # With a constant wait, the repetitions alone keep the nodes of a busy machine from answering in time.
            if outcome_of(answer) is Outcome.UNKNOWN:
                seconds = min(2 * seconds, ANSWER_SECONDS)
            answer = await self.send(record, record.update(1), key, seconds)
        record.outcomes[outcome_of(answer)] += 1

    async def add(self, record: Members, member: str) -> None:
        # The smaller side of a split refuses removals without a context, so the set would grow there.
        with_context = self.random.random() < 0.2 or len(record.to_remove_again) > REFUSED_REMOVALS_MAX
        answer = await self.send(record, record.update({"add": member}), query="&returnbody=true" if with_context else "")
        record.outcomes[outcome_of(answer)] += 1
        if outcome_of(answer) is Outcome.UNKNOWN:
            record.possible.add(member)
        elif answer.ok:
            record.present.add(member)
            # One member of each second stays for good.
            if time.monotonic() > record.last_kept + 1:
                record.last_kept = time.monotonic()
            else:
                self.held[record.name] = member
                if with_context:
                    record.contexts[member] = answer.json()["context"]

    async def remove(self, record: Members, member: str) -> None:
        context = {"context": record.contexts[member]} if member in record.contexts else {}
        answer = await self.send(record, record.update({"remove": member}) | context)
        record.outcomes[outcome_of(answer)] += 1
        if outcome_of(answer) is Outcome.REFUSED:
            record.to_remove_again.append(member)
        else:
            record.present.remove(member)
            record.contexts.pop(member, None)
            (record.possible if outcome_of(answer) is Outcome.UNKNOWN else record.removed).add(member)


class Trial:
    def __init__(self, nodes: list[Node], seed: int, keyed: bool) -> None:
        *self.nodes, self.spare = nodes
        self.keyed, self.good, self.slow, self.given_up = keyed, True, False, 0
        self.random, self.pause_random = random.Random(seed), random.Random(f"pauses {seed}")
        self.killed: Node | None = None
        self.failures: Counter[str] = Counter()
        self.records: list[Sum | Members] = [
            Sum("counter", COUNTER),
            Sum("1.4 counter", OLD_COUNTER),
            Members("set", SET),
            Sum("map: counter a", MAP, "a_counter"),
            Sum("map: counter b", MAP, "b_counter"),
            Members("map: set", MAP, "members_set"),
        ]
        self.clients = [Client(self, number) for number in range(CLIENTS)]

    def acknowledged(self) -> int:
        return sum(record.outcomes[Outcome.ACKNOWLEDGED] for record in self.records)

    def say(self, text: str) -> None:
        print(f"{time.monotonic() - BEGUN:4.0f} s {self.acknowledged():7} updates  {text}", flush=True)

    def fail(self, text: str) -> None:
        self.good = False
        print(f"   WRONG: {text}", flush=True)

    def prepare(self) -> None:
        first = self.nodes[0]
        form(self.nodes)
        require(statuses(first) == {node.name: "valid" for node in self.nodes}, "not all nodes are valid members")

        insist(first, "PUT", "/buckets/sums/props", {"props": {"allow_mult": True}})
        for kind in ("counter", "set", "map"):
            first.run("bucket-type", "create", kind, f"datatype={kind}", "--activate")
        settle(self.nodes)

    @contextlib.asynccontextmanager
    async def load(self, pauses: bool) -> AsyncIterator[None]:
        """Runs the clients. At the end each of them completes its update."""
        over = asyncio.Event()
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(client.run(over)) for client in self.clients]
            if pauses:
                group.create_task(self.pause_nodes(over))
            yield
            over.set()
            if waiting := (await asyncio.wait(tasks, timeout=STEP_SECONDS))[1]:
                raise Failure(f"{len(waiting)} increments are still not acknowledged after {STEP_SECONDS} s")

    async def pause_nodes(self, over: asyncio.Event) -> None:
        while True:
            for seconds in self.pause_random.sample(PAUSE_SECONDS, len(PAUSE_SECONDS)):
                await asyncio.sleep(self.pause_random.uniform(0.5, 2.5))
                if over.is_set():
                    return
                node = self.pause_random.choice([node for node in self.nodes if node is self.killed or not has_ended(node)])
                with node.paused():
                    await asyncio.sleep(seconds)

    async def split(self, seconds: float, count: int) -> None:
        some = self.random.sample(self.nodes, count)
        self.say(f"cut off for {seconds:g} s: {', '.join(sorted(node.name for node in some))}")
        with cut_off(some):
            await asyncio.sleep(seconds)
        await asyncio.sleep(4)

    async def kill(self, seconds: float) -> None:
        node = self.random.choice(self.nodes)
        self.say(f"{node.name} is killed, and started after {seconds:g} s")
        node.kill()
        self.killed = node
        await asyncio.sleep(seconds)

        # The node has to find the others by its own files.
        node.seed = None
        node.spawn()
        self.killed = None
        await in_thread(node.wait_ready)
        await asyncio.sleep(2)

    async def wait_for_moves(self, what: str, holds: Callable[[], bool]) -> None:
        """On a busy machine partitions can take minutes to move, so the clients slow down after a while."""
        waiting = asyncio.create_task(in_thread(wait_until, what, holds, MOVE_SECONDS + STEP_SECONDS, 0.1))
        if (await asyncio.wait([waiting], timeout=MOVE_SECONDS))[1]:
            self.say(f"the clients slow down until {what}")
            self.slow = True
        await waiting
        self.slow = False

    async def join(self) -> None:
        first = self.spare.seed = self.nodes[0]
        self.say(f"{self.spare.name} joins")
        await in_thread(self.spare.start)
        self.nodes.append(self.spare)

        await commit(first, lambda statuses: statuses.get(self.spare.name) == "valid")
        what = f"{self.spare.name} has its partitions"
        await self.wait_for_moves(what, lambda: not insist(first, "GET", "/admin/ring").json()["pending"])

    async def leave(self) -> None:
        node, asked = self.random.sample(self.nodes[:-1], 2)
        self.say(f"{node.name} leaves")
        await in_thread(insist, asked, "POST", "/admin/cluster/leave", {"node": node.name})

        await commit(asked, lambda statuses: statuses.get(node.name) != "valid")
        await self.wait_for_moves(f"{node.name} has left", lambda: has_ended(node))
        self.nodes.remove(node)

    async def compare(self) -> None:
        await in_thread(settle, self.nodes)
        self.say("settled")
        print(f"   {'':14} {'acknowledged':>12} {'refused':>8} {'unknown':>8} {'value':>8}")
        for record in self.records:
            readers: dict[tuple[int, str], set[str]] = {}
            for query in ("", "?r=all"):
                for node in self.nodes:
                    readers.setdefault(record.judge(await record.read(node, query)), set()).add(node.name)
            acknowledged, refused, unknown = (record.outcomes[outcome] for outcome in Outcome)
            values = " or ".join(str(value) for value, _ in readers)
            unit = " members" if isinstance(record, Members) else ""
            print(f"   {record.name:14} {acknowledged:12} {refused:8} {unknown:8} {values:>8}{unit}")
            for (_, wrong), names in readers.items():
                if wrong:
                    self.fail(f"{record.name} at {', '.join(sorted(names))}: {wrong}")

    def print_failures(self) -> None:
        for text, count in self.failures.most_common(5):
            print(f"   {count} times {text}")
        if self.given_up:
            print(f"   {self.given_up} times an increment had no answer in time, and was repeated")

    async def run(self, updates: int, split_seconds: float, seconds_max: float) -> None:
        await in_thread(self.prepare)
        self.say("no faults")
        async with self.load(pauses=False):
            await asyncio.sleep(CALM_SECONDS)
        if self.failures:
            self.fail(f"{self.failures.total()} updates failed without a fault")
            self.print_failures()
        async with self.load(pauses=True):
            await self.split(7, 1)
            await self.split(1, 1)
            await self.split(split_seconds, len(self.nodes) // 2)
        await self.compare()
        async with self.load(pauses=True):
            await asyncio.sleep(1)
            await self.kill(0)
            await self.kill(5)
            await self.join()
            await self.leave()
            self.say("all faults have happened; pauses go on")
            while self.acknowledged() < updates and time.monotonic() < BEGUN + seconds_max:
                await asyncio.sleep(0.2)
        await self.compare()
        if self.acknowledged() < updates:
            raise Failure(f"only {self.acknowledged()} of {updates} updates within {seconds_max:g} s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=os.path.abspath)
    parser.add_argument("--nodes", type=int, choices=(3, 5), default=3)
    parser.add_argument("--updates", type=int, default=100_000, help="acknowledged updates to wait for")
    parser.add_argument("--seconds-max", type=float, default=480, help="when to stop waiting for them")
    parser.add_argument("--split-seconds", type=float, default=120, help="duration of the last split")
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000), help="fixes choices, but not timing")
    parser.add_argument("--idempotency-keys", action="store_true", help="repeat increments at another node after 1 s")
    parser.add_argument("--logs", type=Path, help="a directory that receives the logs of the nodes")
    options = parser.parse_args()
    if not shutil.which(options.program):
        parser.error(f"{options.program} is not a program")
    print(f"{options.nodes} nodes, seed {options.seed}", flush=True)

    Node.answer_seconds = ANSWER_SECONDS
    with Testbed(options.program, patience=STEP_SECONDS) as testbed:
        network = Network(testbed)
        trial = Trial([network.add() for _ in range(options.nodes + 1)], options.seed, options.idempotency_keys)

        try:
            asyncio.run(trial.run(options.updates, options.split_seconds, options.seconds_max))
        except* (Failure, KeyboardInterrupt) as errors:
            trial.good = False
            print(f"   INCOMPLETE: {str(errors.exceptions[0]) or 'interrupted'}")
        if options.logs:
            options.logs.mkdir(parents=True, exist_ok=True)
            for log in testbed.directory.glob("*.log"):
                shutil.copy(log, options.logs)
    trial.print_failures()
    trial.say("everything as acknowledged" if trial.good else "FAILED")
    sys.exit(not trial.good)


if __name__ == "__main__":
    main()
