"""Starts and controls local nodes for the benchmark scripts."""

import json
import os
import shutil
import socket
import subprocess
import time
import urllib.request

USERS, SLICE_SECONDS, SETTLED_WITHIN_SECONDS = 20_000, 2, 600


def free_address():
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{listener.getsockname()[1]}"


def wait_until(what, holds):
    until = time.monotonic() + 60
    while time.monotonic() < until:
        try:
            if holds():
                return
        except OSError:
            pass
        time.sleep(0.02)
    raise RuntimeError(f"not within 60 s: {what}")


class Node:
    def __init__(self, program, directory, name):
        self.program, self.data, self.name = program, f"{directory}/{name}", name
        self.http, self.cluster, self.process = free_address(), free_address(), None

    def start(self, *further):
        command = [self.program, "start", "--name", self.name, "--data-dir", self.data, "--http", self.http]
        with open(f"{self.data}.log", "a") as log:
            self.process = subprocess.Popen([*command, "--cluster", self.cluster, *further], stderr=log)
        wait_until(f"{self.name} is ready", lambda: self.ask("/health/ready") is not None)

    def ask(self, path, body=None):
        request = urllib.request.Request(f"http://{self.http}{path}", body, {"content-type": "application/json"})
        with urllib.request.urlopen(request, timeout=60) as answer:
            return answer.read()

    def command(self, *arguments):
        return subprocess.Popen([self.program, *arguments, "--node", f"http://{self.http}"], stdout=subprocess.DEVNULL)

    def settling(self):
        return self.command("wait", "settled", "--timeout", f"{SETTLED_WITHIN_SECONDS}s")

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()

    def lose_disk(self):
        self.kill()
        for entry in os.scandir(self.data):
            if entry.name not in ("identity", "ring"):
                (shutil.rmtree if entry.is_dir() else os.remove)(entry.path)
        os.sync()
        self.start("--rebuild")


def finish(process):
    if process.wait():
        raise RuntimeError(f"{' '.join(process.args)} ended with {process.returncode}")


def bench(nodes, *arguments):
    """Sends chat messages for one slice of time, and returns the figures."""
    urls = ",".join(f"http://{node.http}" for node in nodes)
    command = [nodes[0].program, "bench", "chat", "--node", urls, "--users", str(USERS), "--json"]
    command += ["--duration", f"{SLICE_SECONDS}s", "--warmup", "100ms", *map(str, arguments)]
    return json.loads(subprocess.run(command, check=True, capture_output=True).stdout)["node"]
