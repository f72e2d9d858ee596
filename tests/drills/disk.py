#!/usr/bin/env python3
"""Damages the files of real nodes, which must heal without a command and lose nothing. Needs Linux with glibc, and cc.

The program is examples/bank.rs, built with `--features entities`. Without the name of a part, all run.

- heal: under load, one node after the other is killed or loses power, and one of its files is damaged.
- pairs: tables are damaged on two nodes of three at the same time.
- syncs: counts the syncs of a first start, and times a join on slow disks.
- logins: a user is removed while one node's disk hangs. That node must not go on serving the user.
- scrub: measures the share of a loaded node's CPU that goes to checking ten million stored items, without a pause.

Each client has keys of its own, and does not write a key again after an unknown outcome. So a read has one right answer,
or two after an unknown outcome. A write that one node confirmed alone counts as unknown, because that disk may be next.
"""

import argparse
import contextlib
import itertools
import json
import os
import random
import shutil
import signal
import statistics
import struct
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from disk_clients import (
    MODULES,
    REQUESTS_PER_SECOND,
    Account,
    Clients,
    Key,
    KvObject,
    each,
)
from disk_cluster import DELAY_AT, SYNCS_AT, Cluster, DiskNode, clock, overwrite
from disk_damage import FILES, disturb, files_of
from nodes import JSON, Failure, Node, create_certificates, form, wait_until

SYNCS_MAX, SYNC_DELAY_MS, JOINED_WITHIN_SECONDS = 100, 120, 30
SCRUBBED_ITEMS, SCRUB_SHARE_MAX = 10_000_000, 0.02
HANG_MS = 600_000


def heal(directory: Path, arguments: argparse.Namespace) -> None:
    ring_size = 12 if 12 % arguments.nodes == 0 else 3 * arguments.nodes
    kinds = [] if arguments.no_damage else arguments.only or list(FILES)
    seconds, rounds_with_kept_files = [], 0

    with Cluster(arguments.program, directory, [f"cluster.ring_size={ring_size}"]) as cluster:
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
        return {node.ask("GET", f"/admin/backup/entities/key?entity=accounts&key={key.name}").json()["group"]}
    places = node.ask("GET", f"/admin/ring/preflist?service=kv&bucket=drill&key={key.name}").json()["places"]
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


def flip_in_tables(key: Key, node: DiskNode) -> dict[Path, bytes]:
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


def damage_pair(cluster: Cluster, clients: Clients, targets: list[tuple[Key, DiskNode]], stops: bool, harms: bool) -> float:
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

    with Cluster(arguments.program, directory, settings) as cluster:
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
    with Cluster(arguments.program, directory, []) as cluster:
        first = cluster.add()
        wait_until("n1 is ready", first.is_ready)
        (count,) = struct.unpack_from("q", first.disk, SYNCS_AT)
        print(f"syncs: {count} in a first start (limit {SYNCS_MAX})", flush=True)

        values = {f"/buckets/drill/keys/k{number}": f"value {number}" for number in range(300)}
        if any(first.ask("PUT", path, json.dumps(value), JSON).status != 204 for path, value in values.items()):
            raise Failure("n1 has not acknowledged a write")
        cluster.grow(3)
        for node in cluster.nodes:
            struct.pack_into("q", node.disk, DELAY_AT, SYNC_DELAY_MS)

        begun = time.monotonic()
        first.run("cluster", "commit")
        wait_until("the joins are done", lambda: all(node.is_settled() for node in cluster.nodes))
        seconds = time.monotonic() - begun
        print(f"syncs: two nodes join in {seconds:.1f} s at {SYNC_DELAY_MS} ms a sync (limit {JOINED_WITHIN_SECONDS} s)")

        if any(cluster.nodes[-1].ask("GET", path).text != json.dumps(value) for path, value in values.items()):
            raise Failure("a key is not right after the join")
        if not 0 < count <= SYNCS_MAX or seconds > JOINED_WITHIN_SECONDS:
            raise Failure("a limit is not kept")


def logins(directory: Path, arguments: argparse.Namespace) -> None:
    with Cluster(arguments.program, directory, ["cluster.ring_size=12"]) as cluster:
        hosts = dict.fromkeys(("n1", "n2", "n3"), "127.0.0.1")
        certificates = create_certificates(cluster, "certificates", hosts)
        first, _, hanging = nodes = [DiskNode(cluster, name, None, certificates) for name in hosts]
        form(nodes)

        token = json.loads(first.run("user", "add", "ann", "--role", "writer", "--token", "--json"))["token"]

        def status_of_put() -> int:
            return hanging.ask("PUT", "/buckets/drill/keys/k", {}, {"authorization": f"Bearer {token}"}).status

        wait_until("n3 serves the user", lambda: status_of_put() == 204, pause=0.5)
        struct.pack_into("q", hanging.disk, DELAY_AT, HANG_MS)
        first.run("user", "remove", "ann")

        wait_until("n3 notices that its disk hangs", lambda: status_of_put() > 0 and not hanging.is_ready(), pause=0.5)
        if (status := status_of_put()) != 503:
            raise Failure(f"n3 answers {status} to a removed user")
        hanging.must("GET", "/admin/status")
        hanging.kill()
        print("logins: a node whose disk hangs refuses a removed user, and still serves its operator")


def cpu_seconds(node: Node) -> tuple[float, float]:
    """The CPU time of the thread that checks the tables, and of all threads."""
    threads = list(Path(f"/proc/{node.process.pid}/task").iterdir())
    times = [((thread / "comm").read_text(), int((thread / "schedstat").read_text().split()[0]) / 1e9) for thread in threads]
    return sum(seconds for name, seconds in times if "scrub" in name), sum(seconds for _, seconds in times)


def metric(node: Node, name: str) -> float:
    return next(float(line.split()[1]) for line in node.ask("GET", "/metrics").text.splitlines() if line.startswith(f"ringwork_{name} "))


def scrub(directory: Path, arguments: argparse.Namespace) -> None:
    with Cluster(arguments.program, directory, ["store.scrub_interval=1s"]) as cluster:
        node = cluster.add()
        wait_until("n1 is ready", node.is_ready)

        def fill(number: int) -> None:
            messages = [{"user": f"u{(number + at) % 10_000}", "text": os.urandom(50).hex()} for at in range(1000)]
            answer = node.ask("POST", "/chat/messages", {"messages": messages})
            if answer.status != 200 or answer.json()["failed"]:
                raise Failure(f"a batch is not stored: {answer.text[:200]}")

        # A single node stores three copies of each message.
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(fill, range(0, SCRUBBED_ITEMS // 3 + 1, 1000)))

        before, verified_bytes = cpu_seconds(node), metric(node, "scrub_bytes_total")
        node.run("bench", "chat", "--duration", "30s", "--read-share", "0.5")
        checking, total = (now - then for now, then in zip(cpu_seconds(node), before, strict=True))
        verified_mib = (metric(node, "scrub_bytes_total") - verified_bytes) / 2**20
        print(f"scrub: {verified_mib:.0f} of {metric(node, 'store_bytes') / 2**20:.0f} MiB checked", end=" ")
        print(f"in {checking:.2f} of {total:.1f} s of CPU: {checking / total:.2%} (limit {SCRUB_SHARE_MAX:.0%})")

        if not verified_mib or checking / total > SCRUB_SHARE_MAX:
            raise Failure("a limit is not kept")


PARTS = {"heal": heal, "pairs": pairs, "syncs": syncs, "logins": logins, "scrub": scrub}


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
    directory = Path(tempfile.mkdtemp(prefix="disk-drill-"))
    print(f"seed {arguments.seed}, directories and logs in {directory}", flush=True)

    failed = []
    for name in dict.fromkeys(arguments.parts or PARTS):
        try:
            PARTS[name](directory / name, arguments)
        except (Failure, subprocess.SubprocessError) as error:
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
