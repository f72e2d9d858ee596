#!/usr/bin/env python3
"""Kills a node under load again and again, and compares its data with what it has acknowledged.

The node is alone, so no other node can repair a loss. Clients append messages, and replace and delete objects that are
large enough to keep the store flushing, merging and removing journals. Some starts are killed as well.
"""

import argparse
import http.client
import json
import random
import socket
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

CLIENTS, OBJECTS_OF_A_CLIENT, READY_SECONDS = 4, 200, 60
# Some kills come after a sync in the background, and some before the first one.
LOAD_SECONDS = (0.05, 0.1, 0.1, 0.2, 0.2, 0.7)
VALUE_BYTES = (100, 100, 3_000, 60_000)
KILLS_BETWEEN_FULL_CHECKS = 25


def ask(connection: http.client.HTTPConnection, method: str, path: str, body: bytes | None = None) -> bytes | None:
    """Returns the body of the answer, or None for 404."""
    connection.request(method, path, body, {"content-type": "application/json"})
    answer = connection.getresponse()
    content = answer.read()
    if answer.status >= 300 and answer.status != 404:
        sys.exit(f"{method} {path}: {answer.status} {content[:200]!r}")
    return None if answer.status == 404 else content


class Client:
    def __init__(self, name: str, address: str) -> None:
        self.name, self.address = name, address
        self.acknowledged = 0
        self.changed: set[str] = set()
        # What each path may hold. After a write without an answer there are two possibilities.
        self.possible: dict[str, list[bytes | None]] = {}

    def write(self, connection: http.client.HTTPConnection, method: str, path: str, body: bytes | None) -> None:
        [before] = self.possible.get(path, [None])
        after = (before or b"") + json.loads(body)["text"].encode() if body and method == "POST" else body
        self.possible[path] = [before, after]
        self.changed.add(path)

        ask(connection, method, path, body)
        self.possible[path] = [after]
        self.acknowledged += 1

    def write_until_killed(self) -> None:
        connection = http.client.HTTPConnection(self.address, timeout=READY_SECONDS)
        try:
            while True:
                log = f"/chat/users/{self.name}-{self.acknowledged // 100}/messages"
                self.write(connection, "POST", log, json.dumps({"text": f"{self.acknowledged},"}).encode())

                path = f"/buckets/{self.name}/keys/{random.randrange(OBJECTS_OF_A_CLIENT)}"
                value = random.randbytes(random.choice(VALUE_BYTES)) if random.random() < 0.8 else None
                self.write(connection, "PUT" if value else "DELETE", path, value)
        except (ConnectionError, http.client.HTTPException):
            connection.close()

    def check(self, everything: bool) -> None:
        connection = http.client.HTTPConnection(self.address, timeout=READY_SECONDS)
        for path in self.possible if everything else self.changed:
            found = ask(connection, "GET", f"{path}?r=3")
            if found and path.startswith("/chat"):
                found = "".join(message["text"] for message in json.loads(found)["messages"]).encode() or None
            if found not in self.possible[path]:
                sys.exit(f"{path} does not have what was acknowledged: {found and found[:200]!r}")
            self.possible[path] = [found]

        self.changed.clear()
        connection.close()


def wait_until_ready(node: "subprocess.Popen[bytes]", address: str, log: Path) -> None:
    deadline = time.monotonic() + READY_SECONDS
    while node.poll() is None and time.monotonic() < deadline:
        try:
            connection = http.client.HTTPConnection(address, timeout=READY_SECONDS)
            connection.request("GET", "/health/ready")
            if connection.getresponse().status == 200:
                return
        except ConnectionError:
            pass
        time.sleep(0.01)
    sys.exit(f"the node has not started:\n{log.read_text()[-2000:]}")


def run(program: str, kills: int, directory: Path, pool: ThreadPoolExecutor) -> None:
    # A loopback host of its own, so that nobody takes the port between two starts.
    host = f"127.77.{random.randrange(256)}.1"
    with socket.create_server((host, 0)) as listener:
        address = f"{host}:{listener.getsockname()[1]}"
    clients, log = [Client(f"client{number}", address) for number in range(CLIENTS)], directory / "log"

    def start() -> "subprocess.Popen[bytes]":
        command = [program, "start", "--data-dir", f"{directory}/data", "--http", address, "--cluster", f"{host}:0"]
        with log.open("a") as output:
            return subprocess.Popen([*command, "--set", "http.workers=2"], stdout=output, stderr=output)

    for killed in range(kills + 1):
        if random.random() < 0.2:
            with start() as node:
                time.sleep(random.uniform(0, 0.3))
                node.kill()

        with start() as node:
            try:
                wait_until_ready(node, address, log)
                for client in clients:
                    client.check(everything=killed == kills or killed % KILLS_BETWEEN_FULL_CHECKS == 0)

                writing = [pool.submit(client.write_until_killed) for client in clients if killed < kills]
                time.sleep(random.choice(LOAD_SECONDS))
                if node.poll() is not None:
                    sys.exit(f"the node has ended by itself:\n{log.read_text()[-2000:]}")
            finally:
                node.kill()
        for each in writing:
            each.result()

    journals = 1 + max(int(path.stem) for path in directory.glob("data/store/*.wal"))
    writes = sum(client.acknowledged for client in clients)
    print(f"{kills} kills, {writes} acknowledged writes in {journals} journals: none is lost")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("--kills", type=int, default=200)
    options = parser.parse_args()

    with tempfile.TemporaryDirectory() as directory, ThreadPoolExecutor(CLIENTS) as pool:
        run(options.program, options.kills, Path(directory), pool)


if __name__ == "__main__":
    main()
