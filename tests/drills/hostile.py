#!/usr/bin/env python3
"""Attacks a closed node of this machine, as strangers could who reach its ports, while an honest client goes on.

    tests/drills/hostile.py target/release/ringwork

Each line says what was tried, how much memory and how many files it cost, and how the honest client was served. Needs
20 000 open files (ulimit -n).
"""

import os
import random
import select
import socket
import struct
import sys
import threading
import time

from nodes import Connection, Node, Testbed, create_certificates, free_address, memory_bytes

HOST = "127.0.0.1"
ADDRESSES = free_address(), free_address()
HTTP, CLUSTER = ((HOST, int(address.partition(":")[2])) for address in ADDRESSES)
MAGIC = b"\x91RWNET\r\n"


def resident_mib(node):
    return memory_bytes(node.process.pid) / 2**20


def open_files(node):
    return len(os.listdir(f"/proc/{node.process.pid}/fd"))


def serve_honestly(node, over, answers):
    client = Connection(node.url, 10, node.tls)
    while not over.is_set():
        begun = time.monotonic()
        answer = client.ask("POST", "/chat/users/ann/messages", {"text": "hello"})
        answers.append((answer.status == 201, time.monotonic() - begun))
        time.sleep(0.01)


def attempt(node, what, attack):
    over, answers = threading.Event(), []
    honest = threading.Thread(target=serve_honestly, args=(node, over, answers), daemon=True)
    honest.start()
    memory, files = resident_mib(node), open_files(node)
    found = attack()
    over.set()
    honest.join()
    served = sum(served for served, _ in answers)
    slowest = max(took for _, took in answers)
    print(
        f"{what}: {found}; memory {resident_mib(node) - memory:+.1f} MiB, files {files} to {open_files(node)}; "
        f"honest client {served} of {len(answers)}, slowest {slowest:.2f} s",
        flush=True,
    )


def until_closed(stream):
    try:
        while stream.recv(4096):
            pass
    except OSError:
        pass
    stream.close()


def announced_length(length, count):
    slowest = 0
    for _ in range(count):
        stream = socket.create_connection(CLUSTER, timeout=5)
        begun = time.monotonic()
        stream.sendall(MAGIC + struct.pack(">I", length) + b"\x01" * 16)
        until_closed(stream)
        slowest = max(slowest, time.monotonic() - begun)
    return f"{count} connections, closed after {slowest:.2f} s at the latest"


def noise(address, count):
    numbers = random.Random(1)
    for number in range(count):
        # Every third connection starts like a TLS handshake.
        first = 0x16 if number % 3 == 0 else numbers.randrange(256)
        stream = socket.create_connection(address, timeout=8)
        try:
            stream.sendall(bytes([first]) + numbers.randbytes(numbers.randrange(1, 3000)))
            stream.shutdown(socket.SHUT_WR)
        except OSError:
            pass
        until_closed(stream)
    return f"{count} connections"


def silence(address, count):
    streams = {}
    for _ in range(count):
        stream = socket.create_connection(address, timeout=5)
        streams[stream.fileno()] = stream
    begun, poll = time.monotonic(), select.poll()
    for number in streams:
        poll.register(number, select.POLLIN | select.POLLHUP)
    while streams and time.monotonic() < begun + 20:
        for number, _ in poll.poll(1000):
            poll.unregister(number)
            until_closed(streams.pop(number))
    return f"{count} connections, {len(streams)} left after {time.monotonic() - begun:.1f} s"


def slow_heads(node, count, is_encrypted):
    streams = []
    for _ in range(count):
        stream = socket.create_connection(HTTP)
        if is_encrypted:
            stream = node.tls.wrap_socket(stream, server_hostname=HOST)
        stream.send(b"GET /ping HTTP/1.1\r\nX: ")
        streams.append(stream)
    begun = time.monotonic()
    while streams and time.monotonic() < begun + 60:
        time.sleep(1)
        left = []
        for stream in streams:
            try:
                stream.send(b"x")
                left.append(stream)
            except OSError:
                stream.close()
        streams = left
    return f"{count} connections, {len(streams)} left after {time.monotonic() - begun:.0f} s"


with Testbed(sys.argv[1]) as testbed:
    certificates = create_certificates(testbed, "certificates", {"n1": HOST})
    node = Node(testbed, "n1", addresses=ADDRESSES, certificates=certificates)
    node.start()
    attempt(node, "a frame of 4 GiB announced", lambda: announced_length(0xFFFFFFFF, 10_000))
    attempt(node, "a greeting of 1 MiB and a byte announced", lambda: announced_length((1 << 20) + 1, 1000))
    attempt(node, "a frame of no bytes", lambda: announced_length(0, 1000))
    attempt(node, "noise at the cluster port", lambda: noise(CLUSTER, 3000))
    attempt(node, "noise at the HTTP port", lambda: noise(HTTP, 3000))
    attempt(node, "silence at the cluster port", lambda: silence(CLUSTER, 4000))
    attempt(node, "silence at the HTTP port", lambda: silence(HTTP, 8000))
    attempt(node, "a byte of a head each second, encrypted", lambda: slow_heads(node, 1024, True))
    attempt(node, "a byte of a head each second", lambda: slow_heads(node, 1024, False))
    code = node.stop()
    text = node.log.read_text()
    print(f"panics: {text.count('panicked')}; the log has {len(text)} bytes; the node ended with {code}")
    sys.exit(code != 0 or "panicked" in text)
