#!/usr/bin/env python3
"""Measures backup, restore and undelete of many small chat messages, and interrupts the first two with kill -9.

Three nodes are filled and backed up. The backup is restored into two nodes with another number of partitions.
There a tenth of the users lose their messages, and get them back.

With --s3 it instead compares the command's CPU with an S3 server and with a directory, and its memory at --items and at
a tenth of them. One node with one replica holds the messages, because that is the fastest to fill.
"""

import argparse
import contextlib
import dataclasses
import hashlib
import json
import os
import shutil
import struct
import subprocess
import tempfile
import time
from collections.abc import Iterator

from nodes import (
    Failure,
    Node,
    Testbed,
    cpu_seconds,
    memory_bytes,
    require,
    start_cluster,
)
from s3_server import BUCKET, SERVERS, Server

IN_A_REQUEST, FOR_A_USER, PATIENCE_SECONDS = 10_000, 100, 120
S3_CPU_RATIO_MAX = 1.5
MEMORY_GROWTH_MAX = 1.3


@dataclasses.dataclass
class Cost:
    """Of the command alone."""

    cpu_seconds: float
    peak_bytes: int


class Cluster:
    def __init__(self, testbed: Testbed, count: int, partitions: int, *settings: str) -> None:
        self.nodes = start_cluster(testbed, count, [f"cluster.ring_size={partitions}", *settings])
        self.first = self.nodes[0]

    def post(self, path: str, body: bytes) -> bytes:
        answer = self.first.ask("POST", path, body)
        if answer.status != 200:
            raise Failure(f"{path}: {answer}")
        return answer.body

    def cpu_seconds(self) -> float:
        return sum(cpu_seconds(node.process.pid) for node in self.nodes)

    def measure(self, items: int, *words: str) -> Cost:
        begun, before, most_bytes = time.monotonic(), self.cpu_seconds(), 0
        command = self.first.launch(*words, log=self.first.testbed.directory / "command.log")
        while not (ended := os.wait4(command.pid, os.WNOHANG))[0]:
            require(time.monotonic() < begun + Node.command_seconds, f"{words} does not end")
            most_bytes = max(most_bytes, memory_bytes(command.pid, "VmHWM"))
            time.sleep(0.01)
        require(not ended[1], f"{words} has failed")

        cpu_us = (self.cpu_seconds() - before + ended[2].ru_utime + ended[2].ru_stime) * 1e6 / items
        rate = items / (time.monotonic() - begun)
        print(f"{' '.join([words[0], *words[2:]])}: {rate:,.0f} items/s, {cpu_us:.1f} µs of CPU each, command {most_bytes / 2**20:.0f} MiB", flush=True)
        return Cost(ended[2].ru_utime + ended[2].ru_stime, most_bytes)

    def interrupt(self, seconds: float, *words: str) -> None:
        """Kills the command and a node, and starts the node again."""
        command = self.first.launch(*words, stderr=subprocess.DEVNULL)
        time.sleep(seconds)
        require(command.poll() is None, f"{words[0]} has ended before it was killed; take more items")

        self.nodes[-1].kill()
        command.kill()
        command.wait()
        self.nodes[-1].start()

    def digest(self) -> str:
        with self.first.launch("export", stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as export:
            digest = hashlib.sha256()
            while export.stdout and (piece := export.stdout.read(1 << 20)):
                digest.update(piece)
        require(not export.returncode, "the export has failed")
        return digest.hexdigest()


def fill(cluster: Cluster, items: int) -> None:
    """Sends one message, and restores copies of it with other users, ids and texts. Sending all would take long."""
    user, text = b"u0000000", b"x" * 100
    cluster.first.run("chat", "send", user.decode(), text.decode(), "--w", "all", "--json")
    places = cluster.first.run("ring", "preflist", "chat", user.decode(), "--json")
    partition = json.loads(places)["places"][0]["partition"]

    row = cluster.post(f"/admin/backup/items?service=chat&partition={partition}&bytes=1000", b"")[8:]
    item = row[8 + struct.unpack(">I", row[:4])[0] :]
    start, rest = item.split(user)
    before_text, end = rest.split(text)
    head = struct.pack(">II", 0, len(item)) + start

    def copy(number: int) -> bytes:
        # The id ends with its kind, just before the length of the text.
        middle = before_text[:-3] + bytes([number % FOR_A_USER]) + before_text[-2:]
        return b"%su%07d%s%s%s" % (head, 1 + number // FOR_A_USER, middle, os.urandom(50).hex().encode(), end)

    for first in range(1, items, IN_A_REQUEST):
        rows = b"".join(map(copy, range(first, min(items, first + IN_A_REQUEST))))
        cluster.post("/admin/restore/items?service=chat", rows)


def delete_a_tenth(cluster: Cluster, items: int) -> None:
    last = json.loads(cluster.first.run("chat", "send", "last", "x", "--json"))["id"]
    for user in range(1, 1 + items // FOR_A_USER, 10):
        cluster.first.must("DELETE", f"/chat/users/u{user:07}/messages?through={last}")


def costs(program: str, server: str, items: int) -> dict[tuple[str, str], Cost]:
    """By command and place."""
    found = {}
    with Testbed(program, patience=PATIENCE_SECONDS) as testbed:
        Server(testbed, server)
        places = {"directory": f"{testbed.directory}/backups", "S3": f"s3://{BUCKET}/cost"}

        @contextlib.contextmanager
        def empty_cluster() -> Iterator[Cluster]:
            cluster = Cluster(testbed, 1, 8, "quorum.n_val=1", "store.durability=os")
            yield cluster
            cluster.first.kill()
            shutil.rmtree(cluster.first.data)

        def measure(cluster: Cluster, command: str, place: str) -> None:
            print(f"{items:,} items, {place}, ", end="")
            found[command, place] = cluster.measure(items, command, places[place])

        with empty_cluster() as source:
            fill(source, items)
            for place in places:
                measure(source, "backup", place)

        for place in places:
            with empty_cluster() as target:
                measure(target, "restore", place)
    return found


def compare_with_s3(program: str, server: str, items: int) -> None:
    small = costs(program, server, items // 10)
    large = costs(program, server, items)

    holds = True
    for command in "backup", "restore":
        local = large[command, "directory"].cpu_seconds
        remote = large[command, "S3"].cpu_seconds
        print(f"CPU of {command}: {local:.2f} s with a directory, {remote:.2f} s with S3; {remote / local:.2f} times")
        holds &= remote <= S3_CPU_RATIO_MAX * local

    for command, place in large:
        before = small[command, place].peak_bytes / 2**20
        after = large[command, place].peak_bytes / 2**20
        print(f"memory of {command}, {place}: {before:.1f} MiB, and {after:.1f} MiB for ten times the items; {after / before:.2f} times")
        holds &= after <= MEMORY_GROWTH_MAX * before
    require(holds, f"the limits are {S3_CPU_RATIO_MAX} times for the CPU, and {MEMORY_GROWTH_MAX} times for the memory")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--ringwork", default="ringwork", help="the program")
    parser.add_argument("--items", type=int, default=1_000_000)
    parser.add_argument("--kill-after", type=float, help="also interrupt both commands after so many seconds")
    parser.add_argument("--s3", choices=SERVERS, help="compare a directory with this server, a program on the PATH")
    options = parser.parse_args()

    Node.answer_seconds = PATIENCE_SECONDS
    if options.s3:
        compare_with_s3(options.ringwork, options.s3, options.items)
        return

    with tempfile.TemporaryDirectory() as directory:
        backups = f"{directory}/backups"
        with Testbed(options.ringwork, patience=PATIENCE_SECONDS) as source:
            cluster = Cluster(source, 3, 60)
            fill(cluster, options.items)
            cluster.measure(options.items, "backup", backups)
            if options.kill_after:
                cluster.interrupt(options.kill_after, "backup", backups, "--full")
                print(cluster.first.run("backup", backups, "--resume"), end="", flush=True)
            expected = cluster.digest()

        with Testbed(options.ringwork, patience=PATIENCE_SECONDS) as target:
            cluster = Cluster(target, 2, 48)
            if options.kill_after:
                cluster.interrupt(options.kill_after, "restore", backups)
            cluster.measure(options.items, "restore", backups)
            require(cluster.digest() == expected, "the restored cluster has other messages")
            print("the restored cluster has the same messages")

            delete_a_tenth(cluster, options.items)
            cluster.measure(options.items, "restore", backups, "--undelete")


if __name__ == "__main__":
    main()
