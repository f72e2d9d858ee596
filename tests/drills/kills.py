#!/usr/bin/env python3
"""Kills a node under load again and again, and compares its data with what it has acknowledged.

The node is alone, so no other node can repair a loss. Clients append messages, and replace and delete objects that are
large enough to keep the store flushing, merging and removing journals. Some starts are killed as well.
"""

import argparse
import json
import random
import time
from concurrent.futures import ThreadPoolExecutor

from nodes import JSON, Connection, Failure, Node, Testbed, require

CLIENTS, OBJECTS_OF_A_CLIENT = 4, 200
# Some kills come after a sync in the background, and some before the first one.
LOAD_SECONDS = (0.05, 0.1, 0.1, 0.2, 0.2, 0.7)
VALUE_BYTES = (100, 100, 3_000, 60_000)
KILLS_BETWEEN_FULL_CHECKS = 25


def ask(connection: Connection, method: str, path: str, body: bytes | None = None) -> bytes | None:
    """Returns the body of the answer, or None for 404."""
    answer = connection.ask(method, path, body, JSON)
    if not answer.arrived:
        raise ConnectionError(f"{method} {path}: {answer}")
    require(answer.ok or answer.status == 404, f"{method} {path}: {answer}")
    return answer.body if answer.ok else None


class Client:
    def __init__(self, name: str, url: str) -> None:
        self.name, self.url = name, url
        self.acknowledged = 0
        self.changed: set[str] = set()
        # What each path may hold. After a write without an answer there are two possibilities.
        self.possible: dict[str, list[bytes | None]] = {}

    def write(self, connection: Connection, method: str, path: str, body: bytes | None) -> None:
        [before] = self.possible.get(path, [None])
        after = (before or b"") + json.loads(body)["text"].encode() if body and method == "POST" else body
        self.possible[path] = [before, after]
        self.changed.add(path)

        ask(connection, method, path, body)
        self.possible[path] = [after]
        self.acknowledged += 1

    def write_until_killed(self) -> None:
        connection = Connection(self.url)
        try:
            while True:
                log = f"/chat/users/{self.name}-{self.acknowledged // 100}/messages"
                self.write(connection, "POST", log, json.dumps({"text": f"{self.acknowledged},"}).encode())

                path = f"/buckets/{self.name}/keys/{random.randrange(OBJECTS_OF_A_CLIENT)}"
                value = random.randbytes(random.choice(VALUE_BYTES)) if random.random() < 0.8 else None
                self.write(connection, "PUT" if value else "DELETE", path, value)
        except ConnectionError:
            connection.close()

    def check(self, everything: bool) -> None:
        connection = Connection(self.url)
        for path in self.possible if everything else self.changed:
            found = ask(connection, "GET", f"{path}?r=3")
            if found and path.startswith("/chat"):
                found = "".join(message["text"] for message in json.loads(found)["messages"]).encode() or None
            if found not in self.possible[path]:
                raise Failure(f"{path} does not have what was acknowledged: {found and found[:200]!r}")
            self.possible[path] = [found]

        self.changed.clear()
        connection.close()


def run(testbed: Testbed, kills: int, pool: ThreadPoolExecutor) -> None:
    node = Node(testbed, "n1", ["http.workers=2"])
    clients = [Client(f"client{number}", node.url) for number in range(CLIENTS)]

    for killed in range(kills + 1):
        if random.random() < 0.2:
            node.spawn()
            time.sleep(random.uniform(0, 0.3))
            node.kill()

        node.start()
        for client in clients:
            client.check(everything=killed == kills or killed % KILLS_BETWEEN_FULL_CHECKS == 0)

        writing = [pool.submit(client.write_until_killed) for client in clients if killed < kills]
        time.sleep(random.choice(LOAD_SECONDS))
        require(node.runs(), "the node has ended by itself")
        node.kill()
        for each in writing:
            each.result()

    journals = 1 + max(int(path.stem) for path in node.data.glob("store/*.wal"))
    writes = sum(client.acknowledged for client in clients)
    print(f"{kills} kills, {writes} acknowledged writes in {journals} journals: none is lost")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("--kills", type=int, default=200)
    options = parser.parse_args()

    # The clients write until the node ends, so the testbed has to close before the pool.
    with ThreadPoolExecutor(CLIENTS) as pool, Testbed(options.program) as testbed:
        run(testbed, options.kills, pool)


if __name__ == "__main__":
    main()
