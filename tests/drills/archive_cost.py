#!/usr/bin/env python3
"""Measures what an archive of chat costs.

cpu      the CPU of a send, of three secured nodes and the service together. A cluster without an archive runs beside it,
         so that both get the same noise
memory   the peak of the service and of a restore, after --items messages have gone through the archive, and a tenth
"""

import argparse
import json
import shutil
import statistics
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from backup_cost import Cluster, fill
from nodes import (
    Node,
    Testbed,
    cpu_seconds,
    create_certificates,
    form,
    memory_bytes,
    require,
    wait_until,
)

CPU_RATIO_MAX = 1.15
MEMORY_GROWTH_MAX = 1.3


def follow(node: Node) -> subprocess.Popen[Any]:
    log = node.testbed.directory / "service.log"
    service = node.launch("backup", str(node.testbed.directory / "archive"), "--follow", log=log)
    wait_until("the archive has its full backup", lambda: ": full, " in log.read_text())
    catch_up(node)
    return service


def catch_up(node: Node) -> None:
    begun = time.monotonic()
    wait_until("the archive has caught up", lambda: node.json("/admin/archive")["lag_seconds"] + 1 < time.monotonic() - begun, 600, 0.2)


class Chat:
    """Three secured nodes, and their archive if they have one."""

    def __init__(self, testbed: Testbed, has_archive: bool) -> None:
        names = ["n1", "n2", "n3"]
        certificates = create_certificates(testbed, "certificates", dict.fromkeys(names, "127.0.0.1"))
        self.nodes = [Node(testbed, name, certificates=certificates) for name in names]
        form(self.nodes)

        self.token = testbed.directory / "token"
        self.token.write_text(json.loads(self.nodes[0].run("user", "add", "bench", "--role", "admin", "--token", "--json"))["token"])
        self.log = testbed.directory / "service.log"
        self.processes = [node.process for node in self.nodes] + ([follow(self.nodes[0])] if has_archive else [])

    def cpu_seconds(self) -> float:
        return sum(cpu_seconds(process.pid) for process in self.processes)

    def send_cost_us(self, options: argparse.Namespace) -> float:
        first = self.nodes[0]
        command = [first.program, "bench", "chat", "--node", ",".join(node.url for node in self.nodes), "--json"]
        command += ["--users", "20000", "--connections", "64", "--duration", f"{options.seconds}s", "--warmup", "0s"]
        command += ["--rate", str(options.rate)] if options.rate else []

        before = self.cpu_seconds()
        output = subprocess.check_output(command, env=first.environment | {"RINGWORK_LOGIN_FILE": str(self.token)}, timeout=Node.command_seconds)

        # The archive's last steps count, too.
        time.sleep(2)
        require(not self.log.exists() or self.log.read_text().count(": full, ") == 1, "changes were lost")
        return (self.cpu_seconds() - before) * 1e6 / int(json.loads(output)["node"]["rounds"][0]["answered"])


def cpu(options: argparse.Namespace) -> None:
    ratios = []
    with Testbed(options.ringwork) as one, Testbed(options.ringwork) as other, ThreadPoolExecutor(2) as pool:
        clusters = [Chat(one, has_archive=False), Chat(other, has_archive=True)]
        for _ in range(options.rounds):
            without, with_archive = pool.map(lambda cluster: cluster.send_cost_us(options), clusters)
            print(f"a send: {without:.1f} µs without an archive, {with_archive:.1f} µs with one", flush=True)
            ratios.append(with_archive / without)

    print(f"the median is {statistics.median(ratios):.3f} times")
    require(statistics.median(ratios) <= CPU_RATIO_MAX, f"the limit is {CPU_RATIO_MAX} times")


def peaks(program: str, items: int) -> dict[str, int]:
    with Testbed(program, patience=120) as testbed:
        settings = ["quorum.n_val=1", "store.durability=os"]
        source = Cluster(testbed, 1, 8, *settings)
        service = follow(source.first)
        fill(source, items)

        # Its time includes that of a full backup and its verification.
        archive = str(testbed.directory / "archive")
        catch_up(source.first)
        shutil.copytree(archive, f"{archive}-copy")
        source.first.run("backup", archive, "--full")
        found = {"service": memory_bytes(service.pid, "VmHWM")}
        print(f"{items:,} items, {(testbed.directory / 'service.log').read_text().count(': full, ')} full backups, ", end="")

        service.kill()
        source.first.kill()
        shutil.rmtree(source.first.data)
        return found | {"restore": Cluster(testbed, 1, 8, *settings).measure(items, "restore", f"{archive}-copy").peak_bytes}


def memory(options: argparse.Namespace) -> None:
    small, large = (peaks(options.ringwork, items) for items in (options.items // 10, options.items))
    for command in large:
        print(f"memory of the {command}: {small[command] / 2**20:.1f} MiB, and {large[command] / 2**20:.1f} MiB for ten times the items")
    require(large["service"] <= MEMORY_GROWTH_MAX * small["service"], f"the limit is {MEMORY_GROWTH_MAX} times")


def main() -> None:
    measurements = {"cpu": cpu, "memory": memory}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("ringwork")
    parser.add_argument("measurements", nargs="+", choices=measurements)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=10)
    parser.add_argument("--rate", type=int, help="sends a second; by default as many as each cluster takes")
    parser.add_argument("--items", type=int, default=10_000_000)
    options = parser.parse_args()

    for name in options.measurements:
        measurements[name](options)


if __name__ == "__main__":
    main()
