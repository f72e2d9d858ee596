#!/usr/bin/env python3
"""Nodes on volumes that fill up. PROGRAM is the example `bank`, which has chat, kv, search and entities.

grow      Fills three nodes until they refuse writes, kills and restarts all, starts a fourth, and writes again.
          The automation is on, and no command is typed.
filled    Another program fills one volume to the last byte. Its node restarts, serves reads, takes deletes, frees
          their space and leaves.
estimate  Compares what a plan says about each disk with what a join, a leave and a forced removal then take.
refuse    A leave does not fit, and is refused. Another one fits until a disk fills, and is called off.
aside     A node that alone has some writes is removed, and returns: once soon, and once after the tombstones' time.
tight     A move fits with little to spare, and must end. A restore, a link and a move do not fit, and must leave the reserve.
index     A search index outlasts a disk that is filled to the last byte, and a new schema and a restart on a full disk.
journal   A node starts with a journal whose rows do not fit on its disk a second time. Deletes must free it.
down      A node with entities leaves while another one is marked as down.

The volumes are tmpfs in a mount namespace of the drill's own. With --ext4 they are images on loop devices, which needs root.
"""

import argparse
import collections
import contextlib
import functools
import itertools
import os
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from nodes import (
    Answer,
    Node,
    Testbed,
    form,
    kill_all,
    repeating,
    require,
    settle,
    start_all,
    wait_until,
)

MIB = 1 << 20
PATIENCE_SECONDS = 600
KINDS = ("kv", "chat", "search", "entity")
WRITERS = 4
# A plan may be off by a fifth of what moves, and by what nodes write besides.
TOLERANCE, NOISE_BYTES = 0.2, 2 * MIB
# This is the lowest value that `kv.tombstone_keep` takes.
TOMBSTONE_SECONDS = 60
TEXT = {"content-type": "text/plain"}
INSIDE = "RINGWORK_DRILL_HAS_MOUNTS"


class Volumes:
    def __init__(self, testbed: Testbed, size_mib: int, is_ext4: bool) -> None:
        self.testbed, self.size_mib, self.is_ext4 = testbed, size_mib, is_ext4

    def node(self, name: str, settings: Sequence[str] = (), seed: Node | None = None) -> Node:
        """A node with a volume of its own."""
        node = Node(self.testbed, name, ["kv.pb_enabled=false", *settings], seed)
        volume = self.testbed.directory / f"{name}.volume"
        volume.mkdir()
        if self.is_ext4:
            image = volume.with_suffix(".image")
            subprocess.run(["mkfs.ext4", "-q", "-m", "0", str(image), f"{self.size_mib}M"], check=True, capture_output=True)
            subprocess.run(["mount", "-o", "loop", str(image), str(volume)], check=True)
        else:
            subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={self.size_mib}m", "none", str(volume)], check=True)

        self.testbed.callback(subprocess.run, ["umount", "--lazy", str(volume)], check=True)
        node.data = volume / "data"
        return node


def used_bytes(node: Node) -> int:
    disk = shutil.disk_usage(node.data.parent)
    return disk.total - disk.free


def journal_bytes(node: Node) -> int:
    with contextlib.suppress(FileNotFoundError):
        return sum(file.stat().st_blocks * 512 for file in node.data.glob("store/*.wal"))
    return journal_bytes(node)


def describe(nodes: Sequence[Node]) -> str:
    return ", ".join(f"{node.name} {used_bytes(node) / MIB:.0f} MiB" for node in nodes)


def fill_to_the_last_byte(node: Node) -> Path:
    other = node.data.parent / "other"
    with other.open("ab", buffering=0) as file:
        for size in (MIB, 1024):
            with contextlib.suppress(OSError):
                while True:
                    file.write(bytes(size))
    return other


def free_bytes(node: Node) -> int:
    return shutil.disk_usage(node.data.parent).free


def leave_free(node: Node, wanted_bytes: int) -> Path:
    other = node.data.parent / "other"
    other.write_bytes(bytes(free_bytes(node) - wanted_bytes))
    return other


class Data:
    """Records of all four kinds. Objects have most of the bytes."""

    def __init__(self, object_bytes: int) -> None:
        self.object_bytes = object_bytes
        self.numbers = itertools.count()
        self.acknowledged: dict[str, list[int]] = {kind: [] for kind in KINDS}

    def write(self, node: Node, kind: str) -> Answer:
        number = next(self.numbers)
        words = " ".join(os.urandom(4).hex() for _ in range(20))
        if kind == "kv":
            answer = node.ask("PUT", f"/buckets/b/keys/{number}", os.urandom(self.object_bytes), {"content-type": "a/b"})
        elif kind == "chat":
            answer = node.ask("POST", f"/chat/users/u{number}/messages", {"text": words})
        elif kind == "search":
            answer = node.ask("POST", "/solr/notes/update", [{"id": f"d{number}", "body_t": words}])
        else:
            answer = node.ask("POST", f"/accounts/a{number}/deposit", {"cents": number + 1})
        if answer.ok:
            self.acknowledged[kind].append(number)
        return answer

    def lack(self, node: Node, kind: str, number: int) -> str | None:
        """What is wrong with the answer for a record."""
        reads: dict[str, tuple[str, Callable[[Answer], bool]]] = {
            "kv": (f"/buckets/b/keys/{number}", lambda answer: len(answer.body) == self.object_bytes),
            "chat": (f"/chat/users/u{number}/messages", lambda answer: len(answer.json()["messages"]) == 1),
            "search": (f"/solr/notes/select?q=id:d{number}&fl=id", lambda answer: answer.json()["response"]["numFound"] == 1),
            "entity": (f"/accounts/a{number}/balance", lambda answer: answer.json() == number + 1),
        }
        path, is_right = reads[kind]
        answer = node.ask("GET", path)
        return None if answer.ok and is_right(answer) else f"{path} at {node.name}: {answer}"

    def write_until(self, nodes: Sequence[Node], is_enough: Callable[[], bool]) -> None:
        is_over = threading.Event()

        def write(first: int) -> None:
            for node in itertools.islice(itertools.cycle(nodes), first, None):
                if is_over.is_set() or is_enough():
                    return
                if not all(self.write(node, kind).ok for kind in (*KINDS, "kv", "kv", "kv")):
                    require(node.runs(), f"{node.name} has ended")
                    time.sleep(0.2)

        with ThreadPoolExecutor(WRITERS) as pool, contextlib.ExitStack() as stack:
            stack.callback(is_over.set)
            list(pool.map(write, range(WRITERS)))

    def check(self, node: Node, every: int = 1) -> None:
        for kind, numbers in self.acknowledged.items():
            for number in numbers[::every]:
                lack = self.lack(node, kind, number)
                require(not lack, f"{lack}")

    def wait_for_reads(self, nodes: Sequence[Node]) -> None:
        """Entities elect leaders after a start, and indexes are opened."""
        def serve() -> bool:
            samples = [(kind, number) for kind in KINDS for number in self.acknowledged[kind][-3:]]
            return not any(self.lack(node, *sample) for node in nodes for sample in samples)

        wait_until("all nodes answer reads", serve, 60, 0.5)

    @contextlib.contextmanager
    def read_throughout(self, nodes: Sequence[Node]) -> Iterator[None]:
        """Reads the records that exist now, and fails if one read does."""
        records = list(zip(*([(kind, number) for number in self.acknowledged[kind]] for kind in KINDS), strict=False))
        failures: list[str] = []
        counts = collections.Counter[str]()
        turns = zip(itertools.cycle(nodes), itertools.cycle(records))

        def read() -> None:
            for node, group in itertools.islice(turns, 1):
                failures.extend(lack for record in group if (lack := self.lack(node, *record)))
                counts["reads"] += len(group)

        with repeating([read], 0.05):
            yield
        print(f"  {counts['reads']} reads meanwhile, {len(failures)} failed", flush=True)
        require(not failures, "\n".join(failures[:5]))


def begin(nodes: Sequence[Node], object_bytes: int) -> Data:
    data = Data(object_bytes)

    def takes(kind: str) -> bool:
        return data.write(nodes[0], kind).ok

    nodes[0].run("search", "index", "create", "notes")
    for kind in KINDS * 5:
        wait_until(f"a write of {kind}", functools.partial(takes, kind), 60, 0.2)
    data.wait_for_reads(nodes)
    return data


def gauge(node: Node, name: str) -> float:
    lines = node.must("GET", "/metrics").text.splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith(f"ringwork_{name} "))


def is_full(node: Node) -> bool:
    return gauge(node, "disk_full") == 1


def grow(volumes: Volumes) -> None:
    settings = ["cluster.automatic=true"]
    nodes = [volumes.node("n1", settings)]
    nodes += [volumes.node(name, settings, nodes[0]) for name in ("n2", "n3")]
    nodes[0].settings.append(f"cluster.seeds={nodes[0].cluster}")
    start_all(nodes)
    data = begin(nodes, volumes.size_mib * 256)

    # A node takes writes again when it has flushed its journals, so it is filled until that frees nothing.
    full_since = [time.monotonic()]

    def stay_full() -> bool:
        if sum(map(is_full, nodes)) < 2:
            full_since[0] = time.monotonic()
        return time.monotonic() > full_since[0] + 15

    with data.read_throughout(nodes):
        data.write_until(nodes, stay_full)
    require(all(data.write(nodes[0], kind).status == 503 for kind in KINDS), "a full cluster takes a write")
    print(f"  writes are refused at {describe(nodes)}, with {sum(map(len, data.acknowledged.values()))} records", flush=True)

    kill_all(nodes)
    start_all(nodes)
    data.wait_for_reads(nodes)

    with data.read_throughout(nodes):
        begun = time.monotonic()
        fourth = volumes.node("n4", settings, nodes[0])
        fourth.start()

        def has_its_share() -> bool:
            require(all(node.runs() for node in [*nodes, fourth]), "a node has ended")
            members = nodes[0].json("/admin/members")
            return members["settled"] and all(member["partitions"] for member in members["members"])

        wait_until("the fourth node has its share", has_its_share, PATIENCE_SECONDS, 1)
        wait_until("no node is full", lambda: not any(map(is_full, nodes)), 60, 1)
        print(f"  settled after {time.monotonic() - begun:.0f} s, at {describe([*nodes, fourth])}", flush=True)

    for node, kind in itertools.product([*nodes, fourth], KINDS * 10):
        answer = data.write(node, kind)
        require(answer.ok, f"a write of {kind} at {node.name}: {answer}")
    data.wait_for_reads([fourth])
    data.check(fourth)


def filled(volumes: Volumes) -> None:
    nodes = [volumes.node(f"n{number}", ["cluster.ring_size=24"]) for number in range(1, 5)]
    form(nodes)
    data, victim = begin(nodes, 64 * 1024), nodes[3]
    data.write_until(nodes, lambda: len(data.acknowledged["kv"]) >= volumes.size_mib * 2)
    victim.run("compact")
    ballast = victim.data / "ballast"
    ballast_bytes = ballast.stat().st_size

    # The disk fills under load, and whatever the node releases is taken again before each start.
    with ThreadPoolExecutor(1) as pool:
        filling = pool.submit(fill_to_the_last_byte, victim)
        data.write_until(nodes[:3], lambda: filling.done() and is_full(victim))
    for stop in (victim.kill, victim.stop):
        stop()
        has_kept_room = stop == victim.kill or free_bytes(victim) < 2 * MIB or ballast.stat().st_size >= ballast_bytes
        require(has_kept_room, "a node that stops leaves the space of its ballast to other programs")
        other = fill_to_the_last_byte(victim)
        victim.start()
    data.wait_for_reads([victim])
    data.check(victim, every=10)
    require(data.write(victim, "kv").status == 503, "a full node takes a write")

    def store_bytes() -> int:
        return sum(file.stat().st_size for file in victim.data.glob("store/keyspaces/*/tables/*") if file.exists())

    before_bytes = store_bytes()
    deleted, data.acknowledged["kv"] = data.acknowledged["kv"][:-50], data.acknowledged["kv"][-50:]
    for number in deleted:
        victim.must("DELETE", f"/buckets/b/keys/{number}?w=all")
    wait_until("the space of deleted objects is freed", lambda: store_bytes() < before_bytes / 2, 120, 1)
    print(f"  deletes on a full disk have reduced its tables from {before_bytes / MIB:.0f} to {store_bytes() / MIB:.0f} MiB")

    other.unlink()
    wait_until("the node takes writes again", lambda: all(data.write(victim, kind).ok for kind in KINDS), 60, 0.5)
    settle(nodes)

    fill_to_the_last_byte(victim)
    victim.run("cluster", "leave")
    nodes[0].commit(1)
    require(victim.process.wait(PATIENCE_SECONDS) == 0, "a full node does not leave")
    settle(nodes[:3])
    data.wait_for_reads(nodes[:3])
    data.check(nodes[0])


def estimate(volumes: Volumes) -> None:
    nodes = [volumes.node(f"n{number}") for number in range(1, 5)]
    form(nodes)
    data = begin(nodes, 32 * 1024)
    data.write_until(nodes, lambda: len(data.acknowledged["kv"]) >= volumes.size_mib * 6)

    def compare(what: str, staying: Sequence[Node]) -> None:
        wait_until("the change is staged", lambda: nodes[0].plans(1), 60, 0.2)
        disks = {disk["node"]: disk for disk in nodes[0].must("POST", "/admin/cluster/plan").json()["disks"]}
        nodes[0].must("POST", "/admin/cluster/commit")
        settle(staying)

        def errors() -> list[float]:
            moves = [(disks[node.name], used_bytes(node)) for node in staying]
            return [
                max(abs(disk["after_bytes"] - used) - NOISE_BYTES, 0) / max(abs(used - disk["now_bytes"]), 1)
                for disk, used in moves
            ]

        wait_until("the journals are flushed", lambda: all(journal_bytes(node) < NOISE_BYTES for node in staying), 120, 1)
        time.sleep(10)
        for node in staying:
            now, planned, used = (size / MIB for size in (disks[node.name]["now_bytes"], disks[node.name]["after_bytes"], used_bytes(node)))
            print(f"  {what}: {node.name} had {now:.0f} MiB; planned {planned - now:+.1f}, took {used - now:+.1f}", flush=True)
        require(max(errors()) <= TOLERANCE, f"the plan of {what} is off by {max(errors()):.0%}")

    nodes.append(volumes.node("n5", seed=nodes[0]))
    nodes[4].start()
    compare("a join", nodes)

    nodes.pop().run("cluster", "leave")
    compare("a leave", nodes)

    nodes.pop().kill()
    nodes[0].attempt("cluster", "down", "n4")
    # It may be the claimant.
    wait_until("n4 is down", lambda: nodes[0].attempt("cluster", "down", "n4").returncode == 0, 60, 1)
    wait_until("its removal is staged", lambda: nodes[0].attempt("cluster", "force-remove", "n4").returncode == 0, 60, 1)
    compare("a removal", nodes)
    data.check(nodes[0], every=10)


def refuse(volumes: Volumes) -> None:
    nodes = [volumes.node(f"n{number}", ["cluster.ring_size=12"]) for number in range(1, 5)]
    form(nodes)
    data, first = begin(nodes, 64 * 1024), nodes[0]
    data.write_until(nodes, lambda: len(data.acknowledged["kv"]) >= volumes.size_mib * 4)
    wait_until("the journals are flushed", lambda: journal_bytes(first) < MIB, 120, 0.5)

    # The reserve is an eighth of the disk. A partition takes a sixteenth.
    other = first.data.parent / "other"
    other.write_bytes(bytes(shutil.disk_usage(first.data).free - volumes.size_mib * MIB // 7))
    wait_until("the metric warns", lambda: gauge(first, "disk_shortfall_after_loss_bytes") > 0)
    require("n1 would lack" in first.attempt("doctor").stdout, "doctor does not warn")

    large = first.ask("PUT", "/buckets/b/keys/large", os.urandom(volumes.size_mib * MIB // 8), TEXT)
    require(large.status == 503 and not is_full(first), f"a write takes the reserve: {large}")

    first.run("cluster", "leave", "n4")
    print(first.run("cluster", "plan"))
    require("n1 lacks" in first.attempt("cluster", "commit").stderr, "the leave is not refused")

    other_bytes = other.stat().st_size
    other.unlink()
    first.run("handoff", "pause")
    first.commit(1)
    other.write_bytes(bytes(other_bytes))
    wait_until("the disk is measured", lambda: gauge(first, "disk_shortfall_after_loss_bytes") > 0)
    first.run("handoff", "resume")
    wait_until("a transfer waits", lambda: any("the disk of n1 lacks" in node.run("handoff", "status") for node in nodes), 60, 0.5)
    require(gauge(first, "disk_refuses_transfers") == 1 and not is_full(first), "n1 has taken a transfer without room")

    first.run("cluster", "cancel")
    settle(nodes)
    require(all(member["status"] == "valid" for member in first.json("/admin/members")["members"]), "n4 does not stay")
    data.wait_for_reads(nodes)
    data.check(nodes[3])

    fill_to_the_last_byte(first)
    (first.data / "ballast").unlink()
    fill_to_the_last_byte(first)
    require("too little room" in first.attempt("compact").stderr, "a compaction without room does not say so")


def aside(volumes: Volumes) -> None:
    settings = ["cluster.automatic=true", "cluster.expected_nodes=4", "cluster.remove_after=10s", "cluster.ring_size=12"]
    settings.append(f"kv.tombstone_keep={TOMBSTONE_SECONDS}s")
    nodes = [volumes.node("n1", settings)]
    nodes += [volumes.node(f"n{number}", settings, nodes[0]) for number in (2, 3, 4)]
    nodes[0].settings.append(f"cluster.seeds={nodes[0].cluster}")
    start_all(nodes)
    *others, absent = nodes

    def is_member() -> bool:
        return any(member["name"] == absent.name for member in others[0].json("/admin/members")["members"])

    def write_alone_and_return(path: str, after_seconds: float) -> None:
        settle(nodes)
        # A new member records the age of its data a moment after its admission. Data without an age is not merged.
        time.sleep(3)
        kill_all(others)
        wait_until("n4 takes a write alone", lambda: absent.ask("PUT", path, "only here", TEXT).ok, 60, 0.5)
        absent.stop()
        start_all(others)
        wait_until("n4 is removed", lambda: not is_member(), 120, 0.5)
        time.sleep(after_seconds)
        absent.spawn()
        wait_until("n4 joins again", is_member, 120, 0.5)

    write_alone_and_return("/buckets/b/keys/soon", 0)
    wait_until("its write is merged", lambda: others[0].ask("GET", "/buckets/b/keys/soon").text == "only here", 60, 0.5)
    wait_until("n4 is admitted", lambda: all(it["partitions"] for it in others[0].json("/admin/members")["members"]), 60, 0.5)

    write_alone_and_return("/buckets/b/keys/late", TOMBSTONE_SECONDS)
    wait_until("doctor reports its files", lambda: "--salvage" in others[0].attempt("doctor").stdout, 60, 0.5)
    require(gauge(absent, "stores_set_aside") == 1, "the metric does not count the files")
    require(others[0].ask("GET", "/buckets/b/keys/late").status == 404, "old data was merged")

    directory = next(path for path in (absent.data / "removed").iterdir() if not (path / "merged").exists())
    moved = Path(shutil.copytree(directory, volumes.testbed.directory / "elsewhere"))
    subprocess.run(["mount", "--bind", "-o", "ro", str(moved), str(moved)], check=True)
    volumes.testbed.callback(subprocess.run, ["umount", "--lazy", str(moved)], check=True)
    salvaged = volumes.node("salvaged")
    salvaged.start("--salvage", str(moved))
    wait_until("the write is salvaged", lambda: salvaged.ask("GET", "/buckets/b/keys/late").text == "only here", 60, 0.5)


def tight(volumes: Volumes) -> None:
    settings = ["cluster.ring_size=12"]
    nodes = [volumes.node(f"n{number}", settings) for number in (1, 2, 3)]
    reserve_bytes = shutil.disk_usage(nodes[0].data.parent).total // 8
    form(nodes)
    first, data = nodes[0], begin(nodes, 64 * 1024)
    data.write_until(nodes, lambda: len(data.acknowledged["kv"]) >= volumes.size_mib * 4)
    moved_bytes = len(data.acknowledged["kv"]) * data.object_bytes
    room_bytes = 2 * reserve_bytes

    def has_reserve(node: Node) -> bool:
        # The node measures after each MiB, keeps up to 2 MiB of journals, and has a batch or two under way.
        return free_bytes(node) > reserve_bytes - 5 * MIB

    def replace(name: str, heir: Node) -> None:
        steps = (["replace", name, heir.name], ["plan"], ["commit"])
        wait_until("the plan fits", lambda: all(first.attempt("cluster", *step).returncode == 0 for step in steps), 30, 0.5)

    heir = volumes.node("n4", settings, first)
    heir.start()
    leave_free(heir, reserve_bytes + moved_bytes + moved_bytes // 8)
    replace("n3", heir)
    wait_until("the move ends", lambda: not nodes[2].runs(), 60, 0.5)
    wait_until("the heir takes writes", lambda: data.write(heir, "kv").ok and not is_full(heir), 60, 0.5)

    backup = volumes.testbed.directory / "backup"
    first.run("backup", str(backup))

    def restore(target: Node) -> None:
        target.launch("restore", str(backup), "--only", "module:kv", stderr=subprocess.DEVNULL)

    def link(target: Node) -> None:
        first.run("replication", "add", "copy", target.url)

    def move(target: Node) -> None:
        # The plan is made while the disk still has room.
        (target.data.parent / "other").unlink()
        replace("n4", target)
        with contextlib.suppress(ValueError):
            leave_free(target, room_bytes)

    for fill in (restore, link, move):
        target = volumes.node(fill.__name__, settings, first if fill is move else None)
        target.start()
        leave_free(target, room_bytes)
        time.sleep(1.5)
        fill(target)

        # Flushes may use the reserve for a moment.
        time.sleep(3)
        wait_until(f"a {fill.__name__} leaves the reserve", functools.partial(has_reserve, target), 15, 0.2)
        print(f"  a {fill.__name__} leaves {free_bytes(target) / MIB:.1f} MiB, of a reserve of {reserve_bytes / MIB:.0f}", flush=True)
        target.kill()


def index(volumes: Volumes) -> None:
    node = volumes.node("n1", ["cluster.ring_size=12", "quorum.n_val=1"])
    node.start()
    schema = volumes.testbed.directory / "schema.xml"
    schema.write_text(node.run("search", "schema", "get", "_yz_default"))
    node.run("search", "schema", "put", "own", str(schema))
    node.run("search", "index", "create", "notes", "--schema", "own")

    def add(first: int, query: str = "") -> None:
        documents = [{"id": str(first + number), "body_t": os.urandom(2000).hex(" ", 5)} for number in range(50)]
        node.must("POST", f"/solr/notes/update{query}", documents)

    def finds(count: int) -> bool:
        answer = node.ask("GET", "/solr/notes/select?q=*:*&rows=0")
        return answer.ok and answer.json()["response"]["numFound"] == count

    add(0, "?commit=true")
    other = leave_free(node, volumes.size_mib * MIB // 5)
    add(50)
    fill_to_the_last_byte(node)
    wait_until("the index has the last documents on a full disk", lambda: finds(100), 60, 0.2)

    def add_field(name: str) -> None:
        schema.write_text(schema.read_text().replace("<field ", f'<field name="{name}" type="string"/><field ', 1))
        node.run("search", "schema", "put", "own", str(schema))
        time.sleep(3)
        require(finds(100), "the old index does not answer while the new one waits for room")

    fill_to_the_last_byte(node)
    add_field("first")
    other.unlink()
    leave_free(node, volumes.size_mib * MIB // 16)
    add_field("second")
    node.kill()
    node.start()
    wait_until("the old index answers after a restart", lambda: finds(100), 30, 0.2)

    other.unlink()
    wait_until("the old index is deleted", lambda: len(list(node.data.glob("search/search/*"))) == 1, 60, 0.2)
    require(finds(100), "the new index lacks documents")

    if not volumes.is_ext4:
        disk = os.statvfs(node.data)
        subprocess.run(["mount", "-o", f"remount,nr_inodes={disk.f_files - disk.f_ffree + 3}", str(node.data.parent)], check=True)
        # The node takes this one unless it has measured its disk meanwhile.
        count = 100 + node.ask("POST", "/solr/notes/update", [{"id": "last"}]).ok
        wait_until("the index has the last document without inodes", lambda: finds(count), 30, 0.2)
        wait_until("doctor names the inodes", lambda: "out of inodes" in node.attempt("doctor").stdout, 30, 0.5)
        refused = node.ask("POST", "/solr/notes/update?commit=true", {"delete": {"id": "1"}})
        require(refused.status == 503 and "inodes" in refused.text and finds(count), f"a delete without inodes: {refused}")


def journal(volumes: Volumes) -> None:
    # The journals and buffers of a large disk are those that 0.3.0 has on any disk.
    node = volumes.node("n1", ["cluster.ring_size=12", f"store.free_bytes_min={volumes.size_mib // 8}MiB"])
    on_volume, node.data = node.data, volumes.testbed.directory / "roomy"
    node.start()
    for number in range(volumes.size_mib):
        node.must("PUT", f"/buckets/b/keys/{number}", os.urandom(64 * 1024), {"content-type": "a/b"})
    node.kill()

    subprocess.run(["cp", "-a", "--sparse=always", str(node.data), str(on_volume)], check=True)
    node.data = on_volume
    leave_free(node, journal_bytes(node) * 3 // 4)
    node.start()
    time.sleep(6)
    node.attempt("compact")
    require(free_bytes(node) > journal_bytes(node) // 2, "flushes that free no journal have filled the disk")

    for number in range(volumes.size_mib):
        node.must("DELETE", f"/buckets/b/keys/{number}")
    wait_until("the node takes writes again", lambda: node.ask("PUT", "/buckets/b/keys/new", "new", TEXT).ok, 60, 0.5)


def down(volumes: Volumes) -> None:
    nodes = [volumes.node(f"n{number}", ["cluster.ring_size=20"]) for number in range(1, 6)]
    form(nodes)
    *staying, leaver, absent = nodes
    first, data = nodes[0], begin(nodes, 1024)
    data.write_until(nodes, lambda: len(data.acknowledged["entity"]) >= 100)
    settle(nodes)

    absent.kill()
    wait_until("n5 is marked as down", lambda: first.attempt("cluster", "down", "n5").returncode == 0, 60, 0.5)
    # If n5 was the claimant, n4 has to hear of the next one first.
    wait_until("the leave is staged", lambda: leaver.attempt("cluster", "leave").returncode == 0, 60, 0.5)
    first.commit(1)
    wait_until("n4 leaves", lambda: not leaver.runs(), 90, 0.5)
    data.wait_for_reads(staying)
    data.check(first)

    absent.start()
    settle([*staying, absent])
    groups = first.json("/admin/entities")["groups"]
    require(any("n5" in group["voters"] for group in groups) and all(len(group["voters"]) == 3 for group in groups), f"{groups}")
    data.check(absent)


SCENARIOS = {
    "grow": (grow, 2048),
    "filled": (filled, 256),
    "estimate": (estimate, 1024),
    "refuse": (refuse, 256),
    "aside": (aside, 256),
    "tight": (tight, 128),
    "index": (index, 128),
    "journal": (journal, 128),
    "down": (down, 256),
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program")
    parser.add_argument("scenarios", nargs="+", choices=SCENARIOS)
    parser.add_argument("--ext4", action="store_true", help="use ext4 on loop devices")
    parser.add_argument("--mib", type=int, help="the size of each volume, instead of the scenario's own")
    arguments = parser.parse_args()

    if INSIDE not in os.environ:
        as_root = [] if os.geteuid() == 0 else ["--user", "--map-root-user"]
        os.execvpe("unshare", ["unshare", *as_root, "--mount", sys.executable, *sys.argv], os.environ | {INSIDE: "1"})

    for name in arguments.scenarios:
        play, size_mib = SCENARIOS[name]
        print(f"{name}:", flush=True)
        with Testbed(arguments.program, patience=PATIENCE_SECONDS) as testbed:
            play(Volumes(testbed, arguments.mib or size_mib, arguments.ext4))


if __name__ == "__main__":
    main()
