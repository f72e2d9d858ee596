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
import ctypes
import enum
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter, deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

CLIENTS, TURNS_AT_A_NODE, REFUSED_REMOVALS_MAX = 100, 200, 200
CALM_SECONDS, ANSWER_SECONDS, KEYED_ANSWER_SECONDS, MOVE_SECONDS, STEP_SECONDS = 5, 70, 1, 30, 180
# A node that has left ends only when its open requests have timed out.
UPDATE_TIMEOUT_MS = 20_000
PAUSE_SECONDS = (0.05, 0.1, 0.2, 0.6, 1.2, 3)
CLONE_NEWNET = 0x40000000
OLD_COUNTER = "/buckets/sums/counters/busy"
COUNTER, SET, MAP = (f"/types/{kind}/buckets/trial/datatypes/busy" for kind in ("counter", "set", "map"))
BEGUN = time.monotonic()


class Incomplete(Exception):
    """The run cannot go on."""


class Outcome(enum.Enum):
    ACKNOWLEDGED = enum.auto()
    REFUSED = enum.auto()
    UNKNOWN = enum.auto()


@dataclass
class Answer:
    outcome: Outcome
    status: int = 0
    body: bytes = b""

    def __str__(self) -> str:
        return f"{self.status or 'no answer:'} {self.body[:140].decode(errors='replace').strip()}"


async def wait_until(what: str, holds: Callable[[], Awaitable[bool]]) -> None:
    try:
        async with asyncio.timeout(STEP_SECONDS):
            while not await holds():
                await asyncio.sleep(0.1)
    except TimeoutError:
        raise Incomplete(f"not within {STEP_SECONDS} s: {what}") from None


class Connection:
    """HTTP with keep-alive, opened again after an error. A request that was never sent counts as refused."""

    def __init__(self, host: str) -> None:
        self.host = host
        self.streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    def close(self) -> None:
        if self.streams:
            self.streams[1].close()
        self.streams = None

    async def ask(
        self, method: str, path: str, body: object = None, key: str | None = None, seconds: int = ANSWER_SECONDS
    ) -> Answer:
        text = "" if body is None else json.dumps(body)
        request = f"{method} {path} HTTP/1.1\r\nhost: {self.host}:8098\r\ncontent-type: application/json\r\n"
        request += f"idempotency-key: {key}\r\n" if key else ""
        request += f"content-length: {len(text)}\r\n\r\n{text}"
        sent = False
        try:
            async with asyncio.timeout(seconds):
                if not self.streams or self.streams[0].at_eof():
                    self.close()
                    self.streams = await asyncio.open_connection(self.host, 8098)
                sent = True
                self.streams[1].write(request.encode())
                return await self.answer(self.streams[0])
        except (OSError, asyncio.IncompleteReadError) as error:
            self.close()
            return Answer(Outcome.UNKNOWN if sent else Outcome.REFUSED, body=type(error).__name__.encode())

    async def answer(self, reader: asyncio.StreamReader) -> Answer:
        head = (await reader.readuntil(b"\r\n\r\n")).lower()
        length = head.partition(b"\ncontent-length:")[2].partition(b"\r")[0]
        status, body = int(head[9:12]), await reader.readexactly(int(length or 0))
        if b"\nconnection: close" in head:
            self.close()
        if status < 300:
            return Answer(Outcome.ACKNOWLEDGED, status, body)
        refused = status < 500 or b"\nx-ringwork-outcome: refused" in head
        return Answer(Outcome.REFUSED if refused else Outcome.UNKNOWN, status, body)


class Node:
    def __init__(self, program: str, directory: Path, number: int) -> None:
        self.program, self.directory, self.name = program, directory, f"n{number}"
        self.namespace = f"contention{os.getpid()}-{number}"
        self.host, self.cluster_host = f"10.219.1.{number}", f"10.219.0.{number}"
        self.process: subprocess.Popen[bytes] | None = None

    def start(self, seed: "Node | None" = None) -> None:
        # `ip netns exec` execs the program, so signals reach the node itself.
        command = ["ip", "netns", "exec", self.namespace, self.program, "start", "--name", self.name]
        command += ["--data-dir", str(self.directory / self.name), "--http", f"{self.host}:8098"]
        command += ["--cluster", f"{self.cluster_host}:8099"]
        command += ["--join", f"{seed.cluster_host}:8099"] if seed else []
        with (self.directory / f"{self.name}.log").open("a") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log, process_group=0)

    def send(self, how: signal.Signals) -> None:
        if self.process:
            self.process.send_signal(how)

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()
        self.process = None

    def has_ended(self) -> bool:
        code = self.process.poll() if self.process else None
        if code:
            raise Incomplete(f"{self.name} ended with {code}")
        return code == 0

    async def ask(self, method: str, path: str, body: object = None) -> Answer:
        with contextlib.closing(Connection(self.host)) as connection:
            return await connection.ask(method, path, body)

    async def insist(self, method: str, path: str, body: object = None) -> bytes:
        until = time.monotonic() + STEP_SECONDS
        while (answer := await self.ask(method, path, body)).outcome is not Outcome.ACKNOWLEDGED:
            if self.has_ended() or time.monotonic() > until:
                raise Incomplete(f"{method} {path} at {self.name}: {answer}")
            await asyncio.sleep(0.1)
        return answer.body

    async def read(self, path: str) -> Any:
        return json.loads(await self.insist("GET", path))

    async def wait_ready(self) -> None:
        await self.insist("GET", "/health/ready")

    async def command(self, *words: str) -> None:
        url = f"http://{self.host}:8098"
        process = await asyncio.create_subprocess_exec(self.program, *words, "--node", url, stdout=subprocess.DEVNULL)
        try:
            if await process.wait():
                raise Incomplete(f"`{' '.join(words)}` at {self.name} ended with {process.returncode}")
        finally:
            if process.returncode is None:
                process.kill()
                await process.wait()

    async def commit(self, done: Callable[[dict[str, str]], bool]) -> None:
        """Plans and commits until `done` accepts the statuses of the members."""

        async def committed() -> bool:
            if (await self.ask("POST", "/admin/cluster/plan")).outcome is Outcome.ACKNOWLEDGED:
                await self.ask("POST", "/admin/cluster/commit")
            return done({member["name"]: member["status"] for member in (await self.read("/admin/members"))["members"]})

        await wait_until("the change is committed", committed)


def ip(arguments: str) -> None:
    subprocess.run(["ip", *arguments.split()], check=True)


@contextlib.contextmanager
def network(nodes: list[Node]) -> Iterator[None]:
    """One bridge for clients, which is never cut, and two for the nodes: a split moves some nodes to the second.

    This process first enters a new namespace. So its links and addresses meet those of no other run, and end with it.
    """
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET):
        raise Incomplete(f"no network namespace: {os.strerror(ctypes.get_errno())}")
    for bridge in ("clients", "together", "apart"):
        ip(f"link add {bridge} up type bridge")
    ip("addr add 10.219.1.254/24 dev clients")
    with contextlib.ExitStack() as cleanup:
        for node in nodes:
            ip(f"netns add {node.namespace}")
            cleanup.callback(ip, f"netns del {node.namespace}")
            cleanup.callback(node.kill)
            ip(f"-n {node.namespace} link set lo up")
            for link, bridge, host in (("cluster", "together", node.cluster_host), ("http", "clients", node.host)):
                ip(f"link add {link}-{node.name} type veth peer name {link} netns {node.namespace}")
                ip(f"link set {link}-{node.name} master {bridge} up")
                ip(f"-n {node.namespace} addr add {host}/24 dev {link}")
                ip(f"-n {node.namespace} link set {link} up")
        yield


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
        answer = await node.read(self.path + query)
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
        self.connection = Connection(trial.nodes[number % len(trial.nodes)].host)
        self.held: dict[str, str] = {}

    def move(self) -> None:
        self.connection.close()
        others = [node.host for node in self.trial.nodes if node.host != self.connection.host]
        self.connection = Connection(self.random.choice(others))

    async def run(self, over: asyncio.Event) -> None:
        try:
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
        finally:
            self.connection.close()

    async def send(
        self, record: Record, update: object, key: str | None = None, seconds: int = ANSWER_SECONDS, query: str = ""
    ) -> Answer:
        if key:
            # Both sides of a split network would take the increment, and compare only their last keys.
            query += "&pw=quorum"
        path = f"{record.path}?timeout={UPDATE_TIMEOUT_MS}{query}"
        answer = await self.connection.ask("POST", path, update, key, seconds)
        if answer.outcome is not Outcome.ACKNOWLEDGED:
            if key and answer.outcome is Outcome.UNKNOWN and not answer.status:
                self.trial.given_up += 1
            else:
                # The text of a 412 names the member.
                self.trial.failures["412 the member is not there" if answer.status == 412 else str(answer)] += 1
            if key or not answer.status or b'"stopping"' in answer.body:
                self.move()
            await asyncio.sleep(0.02)
        return answer

    async def increment(self, record: Sum, key: str | None) -> None:
        seconds = KEYED_ANSWER_SECONDS if key else ANSWER_SECONDS
        answer = await self.send(record, record.update(1), key, seconds)
        while key and answer.outcome is not Outcome.ACKNOWLEDGED:
            # With a constant wait, the repetitions alone keep the nodes of a busy machine from answering in time.
            if answer.outcome is Outcome.UNKNOWN:
                seconds = min(2 * seconds, ANSWER_SECONDS)
            answer = await self.send(record, record.update(1), key, seconds)
        record.outcomes[answer.outcome] += 1

    async def add(self, record: Members, member: str) -> None:
        # The smaller side of a split refuses removals without a context, so the set would grow there.
        with_context = self.random.random() < 0.2 or len(record.to_remove_again) > REFUSED_REMOVALS_MAX
        answer = await self.send(record, record.update({"add": member}), query="&returnbody=true" if with_context else "")
        record.outcomes[answer.outcome] += 1
        if answer.outcome is Outcome.UNKNOWN:
            record.possible.add(member)
        elif answer.outcome is Outcome.ACKNOWLEDGED:
            record.present.add(member)
            # One member of each second stays for good.
            if time.monotonic() > record.last_kept + 1:
                record.last_kept = time.monotonic()
            else:
                self.held[record.name] = member
                if with_context:
                    record.contexts[member] = json.loads(answer.body)["context"]

    async def remove(self, record: Members, member: str) -> None:
        context = {"context": record.contexts[member]} if member in record.contexts else {}
        answer = await self.send(record, record.update({"remove": member}) | context)
        record.outcomes[answer.outcome] += 1
        if answer.outcome is Outcome.REFUSED:
            record.to_remove_again.append(member)
        else:
            record.present.remove(member)
            record.contexts.pop(member, None)
            (record.possible if answer.outcome is Outcome.UNKNOWN else record.removed).add(member)


class Trial:
    def __init__(self, nodes: list[Node], seed: int, keyed: bool) -> None:
        *self.nodes, self.spare = nodes
        self.keyed, self.good, self.slow, self.given_up = keyed, True, False, 0
        self.random, self.pause_random = random.Random(seed), random.Random(f"pauses {seed}")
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

    async def form(self) -> None:
        first = self.nodes[0]
        for node in self.nodes:
            node.start(None if node is first else first)
            await node.wait_ready()
        await first.commit(lambda statuses: all(statuses.get(node.name) == "valid" for node in self.nodes))
        await self.settle()
        await first.insist("PUT", "/buckets/sums/props", {"props": {"allow_mult": True}})
        for kind in ("counter", "set", "map"):
            await first.command("bucket-type", "create", kind, f"datatype={kind}", "--activate")
        await self.settle()

    async def settle(self) -> None:
        for node in self.nodes:
            await node.command("wait", "settled", "--timeout", f"{STEP_SECONDS}s")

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
                raise Incomplete(f"{len(waiting)} increments are still not acknowledged after {STEP_SECONDS} s")

    async def pause_nodes(self, over: asyncio.Event) -> None:
        while True:
            for seconds in self.pause_random.sample(PAUSE_SECONDS, len(PAUSE_SECONDS)):
                await asyncio.sleep(self.pause_random.uniform(0.5, 2.5))
                if over.is_set():
                    return
                node = self.pause_random.choice([node for node in self.nodes if not node.has_ended()])
                node.send(signal.SIGSTOP)
                await asyncio.sleep(seconds)
                node.send(signal.SIGCONT)

    async def split(self, seconds: float, count: int) -> None:
        names = sorted(node.name for node in self.random.sample(self.nodes, count))
        self.say(f"cut off for {seconds:g} s: {', '.join(names)}")
        for bridge, duration in (("apart", seconds), ("together", 4)):
            for name in names:
                ip(f"link set cluster-{name} master {bridge}")
            await asyncio.sleep(duration)

    async def kill(self, seconds: float) -> None:
        node = self.random.choice(self.nodes)
        self.say(f"{node.name} is killed, and started after {seconds:g} s")
        node.kill()
        await asyncio.sleep(seconds)
        node.start()
        await node.wait_ready()
        await asyncio.sleep(2)

    async def wait_for_moves(self, what: str, holds: Callable[[], Awaitable[bool]]) -> None:
        """On a busy machine partitions can take minutes to move, so the clients slow down after a while."""
        try:
            await asyncio.wait_for(wait_until(what, holds), MOVE_SECONDS)
        except TimeoutError:
            self.say(f"the clients slow down until {what}")
            self.slow = True
            await wait_until(what, holds)
            self.slow = False

    async def join(self) -> None:
        async def moved() -> bool:
            return not (await self.nodes[0].read("/admin/ring"))["pending"]

        self.say(f"{self.spare.name} joins")
        self.spare.start(self.nodes[0])
        await self.spare.wait_ready()
        self.nodes.append(self.spare)
        await self.nodes[0].commit(lambda statuses: statuses.get(self.spare.name) == "valid")
        await self.wait_for_moves(f"{self.spare.name} has its partitions", moved)

    async def leave(self) -> None:
        node, asked = self.random.sample(self.nodes[:-1], 2)

        async def ended() -> bool:
            return node.has_ended()

        self.say(f"{node.name} leaves")
        await asked.insist("POST", "/admin/cluster/leave", {"node": node.name})
        await asked.commit(lambda statuses: statuses.get(node.name) != "valid")
        await self.wait_for_moves(f"{node.name} has left", ended)
        self.nodes.remove(node)

    async def compare(self) -> None:
        await self.settle()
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
        await self.form()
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
            raise Incomplete(f"only {self.acknowledged()} of {updates} updates within {seconds_max:g} s")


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
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    print(f"{options.nodes} nodes, seed {options.seed}", flush=True)
    with tempfile.TemporaryDirectory(prefix="contention-") as directory:
        nodes = [Node(options.program, Path(directory), number + 1) for number in range(options.nodes + 1)]
        trial = Trial(nodes, options.seed, options.idempotency_keys)
        try:
            with network(nodes):
                asyncio.run(trial.run(options.updates, options.split_seconds, options.seconds_max))
        except* (Incomplete, KeyboardInterrupt) as errors:
            trial.good = False
            print(f"   INCOMPLETE: {str(errors.exceptions[0]) or 'interrupted'}")
        if options.logs:
            options.logs.mkdir(parents=True, exist_ok=True)
            for log in Path(directory).glob("*.log"):
                shutil.copy(log, options.logs)
    trial.print_failures()
    trial.say("everything as acknowledged" if trial.good else "FAILED")
    sys.exit(not trial.good)


if __name__ == "__main__":
    main()
