#!/usr/bin/env python3
"""Opens and closes streams one after the other at a cluster of three nodes. None may be refused.

    tests/drills/stream.py target/release/ringwork '/chat/users/{}/stream'
    tests/drills/stream.py target/release/examples/auction '/auctions/{}'
    tests/drills/stream.py target/release/ledger '/probes/{}/events'

`{}` stands for a key. Every second stream follows the same one.
"""

import argparse
import socket
import struct
import sys
import time

from nodes import Node, Testbed, form


def first_block(port: int, path: str, resets: bool) -> bytes:
    """Opens a stream, and closes it after its first block. Some clients close by a reset."""
    with socket.create_connection(("127.0.0.1", port), 60) as connection:
        if resets:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        connection.sendall(f"GET {path} HTTP/1.1\r\nhost: n\r\naccept: text/event-stream\r\n\r\n".encode())

        received = b""
        while b"\n\n" not in received and (more := connection.recv(65536)):
            received += more
        return received


def visit(port: int, path: str, streams: int) -> list[bytes]:
    """Returns the answers that are no open stream."""
    keys = (f"key{number}" if number % 2 else "popular" for number in range(streams))
    answers = (first_block(port, path.format(key), number % 5 == 0) for number, key in enumerate(keys))
    return [answer for answer in answers if not answer.startswith(b"HTTP/1.1 200") or b"retry: 2000" in answer]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program")
    parser.add_argument("path")
    parser.add_argument("--streams", type=int, default=100_000)
    parser.add_argument("--base-port", type=int, default=28_300)
    arguments = parser.parse_args()
    ports = [arguments.base_port + 10 * number for number in (1, 2, 3)]

    with Testbed(arguments.program) as testbed:
        addresses = [(f"127.0.0.1:{port}", f"127.0.0.1:{port + 1}") for port in ports]
        form([Node(testbed, f"n{at + 1}", ["cluster.ring_size=12"], addresses=pair) for at, pair in enumerate(addresses)])

        begun = time.monotonic()
        refused = visit(ports[0], arguments.path, arguments.streams)
        seconds = time.monotonic() - begun

    print(f"{arguments.streams} streams in {seconds:.0f} s, {len(refused)} refused", *refused[:1])
    return 1 if refused else 0


if __name__ == "__main__":
    sys.exit(main())
