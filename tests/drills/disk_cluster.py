"""The nodes of disk.py. Each has a disk that can lose power, and is started again whenever it has ended."""

import collections
import mmap
import os
import struct
import subprocess
import time
import uuid
from collections.abc import Callable
from pathlib import Path

from nodes import Failure, Node, Testbed, wait_until

WHOLE_WITHIN_SECONDS, RESTART_AFTER_SECONDS = 90, 0.05
# `struct disk` of disk.c: the offsets of its fields, and one of its journals.
SYNCS_AT, DELAY_AT, JOURNALS_AT, JOURNALS, JOURNAL = 0, 8, 16, 1021, struct.Struct("3q")


def clock() -> str:
    """The time as the logs have it."""
    now = time.time()
    return f"{time.strftime('%H:%M:%S', time.gmtime(now))}.{int(now % 1 * 1000):03}"


def overwrite(path: Path, at: int, content: bytes) -> None:
    with path.open("r+b") as file:
        file.seek(at)
        file.write(content)


class DiskNode(Node):
    answer_seconds, command_seconds = 20, 180

    def __init__(self, cluster: "Cluster", name: str, seed: Node | None, certificates: Path | None = None) -> None:
        super().__init__(cluster, name, cluster.settings, seed, certificates=certificates)
        self.boot_id, disk = self.data.with_suffix(".boot"), self.data.with_suffix(".disk")
        self.boot_id.write_text(f"{uuid.uuid4()}\n")
        self.own_environment = {"LD_PRELOAD": str(cluster.library), "DRILL_BOOT": str(self.boot_id), "DRILL_DISK": str(disk)}

        with disk.open("w+b") as file:
            file.truncate(JOURNALS_AT + JOURNALS * JOURNAL.size)
            self.disk = mmap.mmap(file.fileno(), 0)

    def spawn(self, *flags: str) -> None:
        self.note(f"start after exit code {self.process.returncode}" if self.starts else "first start")
        super().spawn(*flags)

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


class Cluster(Testbed):
    def __init__(self, program: str, directory: Path, settings: list[str]) -> None:
        super().__init__(program, directory)
        self.settings, self.library = settings, directory / "disk.so"
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("RINGWORK")}
        self.nodes: list[DiskNode] = []

        directory.mkdir()
        source = Path(__file__).with_name("disk.c")
        subprocess.run(["cc", "-O2", "-shared", "-fPIC", source, "-o", self.library, "-ldl"], check=True)

    def add(self) -> DiskNode:
        node = DiskNode(self, f"n{len(self.nodes) + 1}", self.nodes[0] if self.nodes else None)
        self.nodes.append(node)
        node.spawn()
        node.supervise(node.spawn, RESTART_AFTER_SECONDS)
        return node

    def grow(self, size: int) -> None:
        """Starts further nodes, and plans their joins."""

        def is_planned() -> bool:
            return self.nodes[0].plans(size - 1) and all(node.is_ready() for node in self.nodes)

        while len(self.nodes) < size:
            self.add()
        wait_until("all nodes are ready, and their joins planned", is_planned)

    def form(self, size: int) -> None:
        first = self.add()
        wait_until("n1 is ready", first.is_ready)
        if first.boot_id.read_bytes().strip() not in (first.data / "identity").read_bytes():
            raise Failure("n1 has not read its boot id through the library of the drill")

        self.grow(size)
        first.run("cluster", "commit")
        wait_until("the joins are done", lambda: all(node.is_settled() for node in self.nodes))
        wait_until("the groups are created", lambda: first.ask("GET", "/accounts/nobody/balance").status == 200)
        first.run("search", "index", "create", "drill")
        wait_until("the index answers", lambda: all(n.ask("GET", "/solr/drill/select?q=*:*").status == 200 for n in self.nodes))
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
            answer = node.ask("GET", "/admin/entities")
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
