"""The load of aging.py: many clients in one thread. With a thread for each, Python would limit the calls a second."""

import asyncio
import contextlib
import json
import re
import time
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from nodes import Failure, Node, require

CLIENTS = 64
LENGTH = re.compile(rb"content-length: (\d+)")


class Request(NamedTuple):
    method: str
    path: str
    body: object = None

    def encode(self, host: str) -> bytes:
        content = "" if self.body is None else json.dumps(self.body)
        headers = f"host: {host}\r\ncontent-type: application/json\r\ncontent-length: {len(content)}\r\n"
        return f"{self.method} {self.path} HTTP/1.1\r\n{headers}\r\n{content}".encode()


async def client(node: Node, requests: Iterator[Request], pause: float = 0) -> list[float]:
    """Sends one request at a time, and returns the seconds that each took. All must succeed."""
    latencies = []
    try:
        reader, writer = await asyncio.open_connection(*node.http.split(":"))
        with contextlib.closing(writer):
            for request in requests:
                begun = time.monotonic()
                writer.write(request.encode(node.http))
                async with asyncio.timeout(node.answer_seconds):
                    head = await reader.readuntil(b"\r\n\r\n")
                    length = LENGTH.search(head)
                    body = await reader.readexactly(int(length[1]) if length else 0)

                latencies.append(time.monotonic() - begun)
                require(head.startswith(b"HTTP/1.1 2"), f"{request.path} at {node.name}: {head[:12]!r} {body!r}")
                if pause:
                    await asyncio.sleep(pause)
    except (OSError, EOFError) as error:
        raise Failure(f"{node.name} does not answer: {error!r}") from error
    return latencies


async def clients(nodes: Sequence[Node], requests: Iterator[Request], count: int, pause: float = 0) -> list[float]:
    """Shares the requests among clients, and the clients among the nodes."""
    results = await asyncio.gather(*(client(nodes[number % len(nodes)], requests, pause) for number in range(count)))
    return [latency for latencies in results for latency in latencies]


def send_all(nodes: Sequence[Node], requests: Iterator[Request]) -> list[float]:
    return asyncio.run(clients(nodes, requests, CLIENTS))
