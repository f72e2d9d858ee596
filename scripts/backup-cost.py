#!/usr/bin/env python3
"""Measures backup, restore and undelete of many small chat messages, and interrupts the first two with kill -9.

Three nodes are filled and backed up. The backup is restored into two nodes with another number of partitions.
There a tenth of the users lose their messages, and get them back.
"""

import argparse
import hashlib
import http.client
import json
import os
import shutil
import socket
import struct
import subprocess
import tempfile
import time
from pathlib import Path

IN_A_REQUEST, FOR_A_USER = 10_000, 100


def free_address() -> str:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{listener.getsockname()[1]}"


class Cluster:
    def __init__(self, program: str, directory: str, count: int, partitions: int) -> None:
        self.program, self.http, seed = program, [free_address() for _ in range(count)], free_address()
        self.commands = [
            [program, "start", "--name", f"n{number}", "--data-dir", f"{directory}/n{number}", "--http", address]
            + ["--set", f"cluster.ring_size={partitions}"]
            + (["--cluster", free_address(), "--join", seed] if number else ["--cluster", seed])
            for number, address in enumerate(self.http)
        ]
        self.nodes = [self.start(number) for number in range(count)]
        for words in (["cluster", "plan"], ["cluster", "commit"], ["wait", "settled", "--timeout", "120s"]):
            subprocess.run(self.command(*words), check=True, stdout=subprocess.DEVNULL)

    def start(self, number: int) -> subprocess.Popen[bytes]:
        node = subprocess.Popen(self.commands[number], stderr=subprocess.DEVNULL)
        wait = [self.program, "wait", "ready", "--timeout", "120s", "--node", f"http://{self.http[number]}"]
        subprocess.run(wait, check=True, stdout=subprocess.DEVNULL)
        return node

    def command(self, *words: str) -> list[str]:
        return [self.program, *words, "--node", f"http://{self.http[0]}"]

    def post(self, path: str, body: bytes) -> bytes:
        connection = http.client.HTTPConnection(self.http[0], timeout=120)
        connection.request("POST", path, body)
        answer = connection.getresponse()
        if answer.status != 200:
            raise RuntimeError(f"{path}: {answer.read()!r}")
        return answer.read()

    def cpu_seconds(self) -> float:
        stats = [Path(f"/proc/{node.pid}/stat").read_text().rsplit(")")[-1].split()[11:13] for node in self.nodes]
        return sum(int(ticks) for stat in stats for ticks in stat) / os.sysconf("SC_CLK_TCK")

    def measure(self, items: int, *words: str) -> None:
        begun, before, most_kb = time.monotonic(), self.cpu_seconds(), 0
        command = subprocess.Popen(self.command(*words), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        while not (ended := os.wait4(command.pid, os.WNOHANG))[0]:
            status = Path(f"/proc/{command.pid}/status").read_text()
            most_kb = max(most_kb, int(status.partition("VmHWM:")[2].split()[0]) if "VmHWM" in status else 0)
            time.sleep(0.05)
        if ended[1]:
            raise RuntimeError(f"{words} has failed")

        cpu_us = (self.cpu_seconds() - before + ended[2].ru_utime + ended[2].ru_stime) * 1e6 / items
        rate = items / (time.monotonic() - begun)
        print(f"{' '.join([words[0], *words[2:]])}: {rate:,.0f} items/s, {cpu_us:.1f} µs of CPU each, command {most_kb / 1024:.0f} MiB", flush=True)

    def interrupt(self, seconds: float, *words: str) -> None:
        """Kills the command and a node, and starts the node again."""
        command = subprocess.Popen(self.command(*words), stderr=subprocess.DEVNULL)
        time.sleep(seconds)
        if command.poll() is not None:
            raise RuntimeError(f"{words[0]} has ended before it was killed; take more items")
        for process in (self.nodes[-1], command):
            process.kill()
            process.wait()
        self.nodes[-1] = self.start(len(self.nodes) - 1)

    def digest(self) -> str:
        with subprocess.Popen(self.command("export"), stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as export:
            digest = hashlib.sha256()
            while export.stdout and (piece := export.stdout.read(1 << 20)):
                digest.update(piece)
        if export.returncode:
            raise RuntimeError("the export has failed")
        return digest.hexdigest()

    def stop(self) -> None:
        for node in self.nodes:
            node.kill()
            node.wait()


def fill(cluster: Cluster, items: int) -> None:
    """Sends one message, and restores copies of it with other users, ids and texts. Sending all would take long."""
    user, text = b"u0000000", b"x" * 100
    sent = cluster.command("chat", "send", user.decode(), text.decode(), "--w", "all", "--json")
    subprocess.run(sent, check=True, stdout=subprocess.DEVNULL)
    places = cluster.command("ring", "preflist", "chat", user.decode(), "--json")
    partition = json.loads(subprocess.run(places, check=True, capture_output=True).stdout)["places"][0]["partition"]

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
    last = subprocess.run(cluster.command("chat", "send", "last", "x", "--json"), check=True, capture_output=True)
    connection = http.client.HTTPConnection(cluster.http[0], timeout=120)
    for user in range(1, 1 + items // FOR_A_USER, 10):
        connection.request("DELETE", f"/chat/users/u{user:07}/messages?through={json.loads(last.stdout)['id']}")
        answer = connection.getresponse()
        body = answer.read()
        if answer.status >= 300:
            raise RuntimeError(f"not deleted: {body!r}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--ringwork", default="ringwork", help="the program")
    parser.add_argument("--items", type=int, default=1_000_000)
    parser.add_argument("--kill-after", type=float, help="also interrupt both commands after so many seconds")
    options = parser.parse_args()

    with tempfile.TemporaryDirectory() as directory:
        backups, cluster = f"{directory}/backups", Cluster(options.ringwork, f"{directory}/source", 3, 60)
        try:
            fill(cluster, options.items)
            cluster.measure(options.items, "backup", backups)
            if options.kill_after:
                cluster.interrupt(options.kill_after, "backup", backups, "--full")
                subprocess.run(cluster.command("backup", backups, "--resume"), check=True, stderr=subprocess.DEVNULL)
            expected = cluster.digest()
            cluster.stop()
            shutil.rmtree(f"{directory}/source")

            cluster = Cluster(options.ringwork, f"{directory}/target", 2, 48)
            if options.kill_after:
                cluster.interrupt(options.kill_after, "restore", backups)
            cluster.measure(options.items, "restore", backups)
            if cluster.digest() != expected:
                raise RuntimeError("the restored cluster has other messages")
            print("the restored cluster has the same messages")

            delete_a_tenth(cluster, options.items)
            cluster.measure(options.items, "restore", backups, "--undelete")
        finally:
            cluster.stop()


if __name__ == "__main__":
    main()
