#!/usr/bin/env python3
"""Attacks a closed node of this machine, as strangers could who reach its ports, while an honest client goes on.

    scripts/hostile.py target/release/ringwork

Each line says what was tried, how much memory and how many files it cost, and how the honest client was served. Needs
20 000 open files (ulimit -n).
"""

import http.client
import json
import os
import random
import select
import socket
import ssl
import struct
import subprocess
import sys
import tempfile
import threading
import time

HOST = "127.0.61.1"
HTTP, CLUSTER = (HOST, 8098), (HOST, 8099)
MAGIC = b"\x91RWNET\r\n"


class Node:
    def __init__(self, program, directory):
        certificates = f"{directory}/certificates"
        subprocess.run(
            [program, "cert", "create", f"n1={HOST}", "--out", certificates], check=True, stdout=subprocess.DEVNULL
        )
        self.log = f"{directory}/log"
        command = [program, "start", "--name", "n1", "--data-dir", f"{directory}/data"]
        command += ["--http", f"{HOST}:8098", "--cluster", f"{HOST}:8099", "--set", "security.required=true"]
        command += ["--set", f"security.certificates={certificates}/n1"]
        self.process = subprocess.Popen(command, stderr=open(self.log, "w"))
        operator = f"{certificates}/operator"
        self.access = ssl.create_default_context(cafile=f"{operator}/authority.pem")
        self.access.load_cert_chain(f"{operator}/certificate.pem", f"{operator}/key.pem")
        while self.process.poll() is None:
            try:
                client = self.client()
                client.request("GET", "/health/ready")
                if client.getresponse().status == 200:
                    break
            except OSError:
                time.sleep(0.05)

    def client(self):
        return http.client.HTTPSConnection(*HTTP, context=self.access, timeout=10)

    def resident_mib(self):
        with open(f"/proc/{self.process.pid}/status") as status:
            return next(int(line.split()[1]) / 1024 for line in status if line.startswith("VmRSS"))

    def files(self):
        return len(os.listdir(f"/proc/{self.process.pid}/fd"))


def serve_honestly(node, over, answers):
    client, body = node.client(), json.dumps({"text": "hello"})
    while not over.is_set():
        begun = time.monotonic()
        try:
            client.request("POST", "/chat/users/ann/messages", body, {"content-type": "application/json"})
            answer = client.getresponse()
            answer.read()
            answers.append((answer.status == 201, time.monotonic() - begun))
        except OSError:
            answers.append((False, time.monotonic() - begun))
            client = node.client()
        time.sleep(0.01)


def attempt(node, what, attack):
    over, answers = threading.Event(), []
    honest = threading.Thread(target=serve_honestly, args=(node, over, answers))
    honest.start()
    memory, files = node.resident_mib(), node.files()
    found = attack()
    over.set()
    honest.join()
    served = sum(served for served, _ in answers)
    slowest = max(took for _, took in answers)
    print(
        f"{what}: {found}; memory {node.resident_mib() - memory:+.1f} MiB, files {files} to {node.files()}; "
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
            stream = node.access.wrap_socket(stream, server_hostname=HOST)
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


with tempfile.TemporaryDirectory() as directory:
    node = Node(sys.argv[1], directory)
    attempt(node, "a frame of 4 GiB announced", lambda: announced_length(0xFFFFFFFF, 10_000))
    attempt(node, "a greeting of 1 MiB and a byte announced", lambda: announced_length((1 << 20) + 1, 1000))
    attempt(node, "a frame of no bytes", lambda: announced_length(0, 1000))
    attempt(node, "noise at the cluster port", lambda: noise(CLUSTER, 3000))
    attempt(node, "noise at the HTTP port", lambda: noise(HTTP, 3000))
    attempt(node, "silence at the cluster port", lambda: silence(CLUSTER, 4000))
    attempt(node, "silence at the HTTP port", lambda: silence(HTTP, 8000))
    attempt(node, "a byte of a head each second, encrypted", lambda: slow_heads(node, 1024, True))
    attempt(node, "a byte of a head each second", lambda: slow_heads(node, 1024, False))
    node.process.terminate()
    code = node.process.wait()
    with open(node.log) as log:
        text = log.read()
    print(f"panics: {text.count('panicked')}; the log has {len(text)} bytes; the node ended with {code}")
    sys.exit(code != 0 or "panicked" in text)
