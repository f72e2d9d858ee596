#!/usr/bin/env python3
"""Puts a mixed load on a secured cluster, and fails if any request does.

scripts/pgo-build.sh trains the compiler with it, and code that it never runs is optimized for size. So it uses chat, kv and
search in all common ways, while a node joins and another one restarts. It is not the load of any benchmark.
"""

import argparse
import json
import random
import socket
import ssl
import struct
from collections.abc import Callable, Sequence
from pathlib import Path

from nodes import (
    Node,
    Testbed,
    create_certificates,
    form,
    free_address,
    require,
    settle,
)

USER = "training"
KEYS = 3000
CONNECTIONS_PER_NODE = 6
WORDS = [f"{stem}{ending}" for stem in ("ring", "node", "clock", "hint", "grüß", "shard") for ending in range(40)]
# The codes of Riak's messages. That of an answer is one higher, except for the start of TLS.
GET, PUT, AUTHENTICATE, START_TLS = 9, 11, 253, 255

draw = random.Random(1)


def any_key() -> str:
    """A few keys get most requests."""
    return f"key-{int(KEYS * draw.random() ** 2)}"


def any_text() -> str:
    return " ".join(draw.choices(WORDS, k=draw.choices([3, 12, 40, 300], [30, 50, 19, 1])[0]))


def field(number: int, content: bytes) -> bytes:
    """A field of protocol buffers, with up to 16 KiB."""
    size = len(content)
    return bytes([number << 3 | 2, *([size] if size < 128 else [size & 127 | 128, size >> 7])]) + content


def frame(code: int, *fields: bytes) -> bytes:
    content = bytes([code]) + b"".join(fields)
    return struct.pack(">I", len(content)) + content


def connect(address: str) -> socket.socket:
    host, port = address.rsplit(":", 1)
    connection = socket.create_connection((host, int(port)), Node.answer_seconds)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


class Http:
    """A connection on which requests can be sent before their answers are read."""

    def __init__(self, address: str, tls: ssl.SSLContext | None) -> None:
        plain = connect(address)
        self.socket = tls.wrap_socket(plain, server_hostname="127.0.0.1") if tls else plain
        self.reader = self.socket.makefile("rb")

    def check_answer(self, request: bytes) -> None:
        status = self.reader.readline()
        headers = dict(line.lower().strip().split(b": ", 1) for line in iter(lambda: self.reader.readline() or b"\r\n", b"\r\n"))
        body = self.reader.read(int(headers.get(b"content-length", 0)))
        while b"transfer-encoding" in headers and (chunk := self.reader.read(int(self.reader.readline(), 16) + 2)) != b"\r\n":
            body += chunk[:-2]

        is_absent = status.startswith(b"HTTP/1.1 404") and b"/keys/" in request[:80]
        is_done = status.startswith(b"HTTP/1.1 2") and (b'"failed":' not in body or b'"failed":0' in body)
        require(is_done or is_absent, f"{request[:80]!r}: {status!r} {body[:300]!r}")


class Protobuf:
    """The same for Riak's protocol."""

    def __init__(self, address: str, tls: ssl.SSLContext, token: str) -> None:
        plain = connect(address)
        plain.sendall(frame(START_TLS))
        require(plain.recv(5, socket.MSG_WAITALL) == frame(START_TLS), "the node does not begin TLS")
        self.socket = tls.wrap_socket(plain, server_hostname="127.0.0.1")
        self.reader = self.socket.makefile("rb")

        login = frame(AUTHENTICATE, field(1, USER.encode()), field(2, token.encode()))
        self.socket.sendall(login)
        self.check_answer(login)

    def check_answer(self, request: bytes) -> None:
        answer = self.reader.read(struct.unpack(">I", self.reader.read(4))[0])
        require(answer[0] == request[4] + 1, f"{request[:80]!r}: {answer[:300]!r}")


Mix = Sequence[tuple[Callable[[], bytes], float]]


class Requests:
    """The kinds of clients. Each has its requests, with their weights."""

    def __init__(self, token: str) -> None:
        self.token = token

    def http(self, target: str, body: object = None, headers: str = "") -> bytes:
        content = b"" if body is None else (body if isinstance(body, str) else json.dumps(body, ensure_ascii=False)).encode()
        if content:
            media_type = "text/plain" if isinstance(body, str) else "application/json"
            headers += f"content-type: {media_type}\r\ncontent-length: {len(content)}\r\n"
        return f"{target} HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {self.token}\r\n{headers}\r\n".encode() + content

    def chat(self) -> Mix:
        def send(headers: str = "", **more: str) -> bytes:
            return self.http(f"POST /chat/users/{any_key()}/messages", {"text": any_text(), **more}, headers)

        def batch() -> bytes:
            return self.http("POST /chat/messages", {"messages": [{"user": any_key(), "text": any_text()} for _ in range(10)]})

        return [
            (send, 35),
            (lambda: send(**{"from": any_key()}), 15),
            (lambda: send(f"idempotency-key: order-{draw.getrandbits(64)}\r\n"), 8),
            (lambda: self.http(f"GET /chat/users/{any_key()}/messages?limit={draw.choice([5, 15, 50])}"), 30),
            (batch, 2),
        ]

    def objects(self) -> Mix:
        """These requests take the fast path, which a connection leaves at any other one."""
        return [
            (lambda: self.http(f"PUT /buckets/notes/keys/{any_key()}", any_text()), 35),
            (lambda: self.http(f"PUT /buckets/notes/keys/{any_key()}", {"text": any_text()}), 10),
            (lambda: self.http(f"GET /buckets/notes/keys/{any_key()}"), 30),
            (lambda: self.http(f"GET /buckets/notes/keys/{any_key()}?r=1"), 25),
        ]

    def other_kv(self) -> Mix:
        def batch() -> bytes:
            puts = [{"op": "put", "bucket": "notes", "key": any_key(), "value": any_text()} for _ in range(5)]
            return self.http("POST /kv/batch", {"operations": [*puts, {"op": "get", "bucket": "notes", "key": any_key()}]})

        return [
            *[(request, weight / 5) for request, weight in self.objects()],
            (lambda: self.http(f"PUT /buckets/people/keys/{any_key()}", any_text(), f"x-riak-index-age_int: {draw.randrange(99)}\r\n"), 15),
            (lambda: self.http(f"GET /buckets/people/index/age_int/{draw.randrange(99)}/99?max_results=20"), 1),
            (lambda: self.http(f"DELETE /buckets/people/keys/{any_key()}"), 3),
            (lambda: self.http(f"POST /types/sets/buckets/tags/datatypes/{any_key()}", {"add": draw.choice(WORDS)}), 8),
            (lambda: self.http(f"POST /types/counters/buckets/views/datatypes/{any_key()}", {"increment": 1}), 8),
            (batch, 2),
        ]

    def search(self) -> Mix:
        def add() -> bytes:
            books = [{"id": any_key(), "title_t": any_text(), "price_i": draw.randrange(99), "tag_s": draw.choice(WORDS)} for _ in range(4)]
            return self.http("POST /solr/books/update", books)

        def select(options: str) -> bytes:
            return self.http(f"GET /solr/books/select?q=title_t:ring{draw.randrange(40)}{options}")

        return [
            (add, 6),
            (lambda: select(""), 2),
            (lambda: select("%20AND%20title_t:node1&fl=id,score"), 1),
            (lambda: select("&fq=price_i:%5B10%20TO%2050%5D&sort=price_i%20asc"), 1),
            (lambda: select("&rows=0&facet=true&facet.field=tag_s"), 1),
        ]

    def protobuf(self) -> Mix:
        def name() -> bytes:
            return field(1, b"notes") + field(2, any_key().encode())

        one_copy = bytes([3 << 3, 1])
        return [
            (lambda: frame(PUT, name(), field(4, field(1, any_text().encode()))), 45),
            (lambda: frame(GET, name()), 30),
            (lambda: frame(GET, name(), one_copy), 25),
        ]


def exchange(connections: Sequence[Http | Protobuf], mix: Mix, rounds: int) -> None:
    """In each round all connections send at once, and a few of them send several requests."""
    makers, weights = zip(*mix, strict=True)
    for _ in range(rounds):
        sent = [[make() for make in draw.choices(makers, weights, k=draw.choices([1, 4, 12], [88, 6, 6])[0])] for _ in connections]
        for connection, requests in zip(connections, sent, strict=True):
            connection.socket.sendall(b"".join(requests))
        for connection, requests in zip(connections, sent, strict=True):
            for request in requests:
                connection.check_answer(request)

    for connection in connections:
        connection.reader.close()
        connection.socket.close()


class Training:
    """A cluster of three nodes, and a fourth one that has not joined yet."""

    def __init__(self, testbed: Testbed) -> None:
        self.protobuf = {f"n{number}": free_address() for number in range(1, 5)}
        certificates = create_certificates(testbed, "certificates", dict.fromkeys(self.protobuf, "127.0.0.1"))
        *self.nodes, self.joiner = (
            Node(testbed, name, [f"kv.pb_address={address}"], certificates=certificates) for name, address in self.protobuf.items()
        )
        form(self.nodes)

        first = self.nodes[0]
        self.tls = ssl.create_default_context(cafile=certificates / "operator" / "authority.pem")
        self.requests = Requests(json.loads(first.run("user", "add", USER, "--role", "admin", "--token", "--json"))["token"])
        first.run("search", "index", "create", "books")
        for datatype in "set", "counter":
            first.run("bucket-type", "create", f"{datatype}s", f"datatype={datatype}", "--activate")

    def load(self, nodes: Sequence[Node], rounds: int) -> None:
        requests, places = self.requests, [node for node in nodes for _ in range(CONNECTIONS_PER_NODE)]
        for mix, share in (requests.chat(), 1), (requests.objects(), 1), (requests.other_kv(), 0.3), (requests.search(), 0.04):
            # Clients on a node's own machine may do without TLS.
            connections = [Http(node.http, self.tls if number % 3 else None) for number, node in enumerate(places)]
            exchange(connections, mix, 1 + int(rounds * share))
        exchange([Protobuf(self.protobuf[node.name], self.tls, requests.token) for node in places], requests.protobuf(), 1 + rounds // 2)

    def run(self, rounds: int, backups: Path) -> None:
        first, *_, last = self.nodes
        self.load(self.nodes, rounds)

        # With four nodes, some requests arrive at one that has no replica.
        self.joiner.seed = first
        self.joiner.start()
        first.commit(1)
        nodes = [*self.nodes, self.joiner]
        settle(nodes)
        self.load(nodes, rounds)

        require(last.stop() == 0, f"{last.name} does not stop cleanly")
        self.load([node for node in nodes if node is not last], rounds // 10)
        last.start()
        settle(nodes)
        first.run("backup", str(backups))

        # A process writes its counters when it exits.
        for node in nodes:
            require(node.stop() == 0, f"{node.name} does not stop cleanly")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program")
    parser.add_argument("--rounds", type=int, default=600, help="how often each connection sends in a phase (default: %(default)s)")
    options = parser.parse_args()

    with Testbed(options.program, patience=300) as testbed:
        Training(testbed).run(options.rounds, testbed.directory / "backups")
    print("all requests of the training have succeeded")


if __name__ == "__main__":
    main()
