#!/usr/bin/env python3
"""Measures what an archive of chat costs.

cpu      the CPU of a send, of three secured nodes and the service together, in rounds with and without an archive
memory   the peak of the service and of a restore, after --items messages have gone through the archive, and a tenth
"""

import argparse
import json
import shutil
import statistics
import subprocess
import time
from collections.abc import Sequence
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


def send_cost_us(program: str, has_archive: bool, seconds: int) -> float:
    with Testbed(program) as testbed:
        names = ["n1", "n2", "n3"]
        certificates = create_certificates(testbed, "certificates", dict.fromkeys(names, "127.0.0.1"))
        nodes = [Node(testbed, name, certificates=certificates) for name in names]
        form(nodes)
        token = nodes[0].run("user", "add", "bench", "--role", "admin", "--token").split("token: ")[1].split()[0]
        (testbed.directory / "token").write_text(token)

        processes = [node.process for node in nodes] + ([follow(nodes[0])] if has_archive else [])
        before = sum(cpu_seconds(process.pid) for process in processes)
        sends = bench(nodes, seconds, {"RINGWORK_LOGIN_FILE": str(testbed.directory / "token")})

        # The archive's last steps count, too.
        time.sleep(2)
        require(not has_archive or (testbed.directory / "service.log").read_text().count(": full, ") == 1, "changes were lost")
        return (sum(cpu_seconds(process.pid) for process in processes) - before) * 1e6 / sends


def bench(nodes: Sequence[Node], seconds: int, variables: dict[str, str]) -> int:
    command = [nodes[0].program, "bench", "chat", "--node", ",".join(node.url for node in nodes), "--json"]
    command += ["--users", "20000", "--connections", "64", "--duration", f"{seconds}s", "--warmup", "0s"]
    output = subprocess.check_output(command, env=nodes[0].environment | variables, timeout=Node.command_seconds)
    return int(json.loads(output)["node"]["rounds"][0]["answered"])


def cpu(options: argparse.Namespace) -> None:
    ratios = []
    for _ in range(options.rounds):
        without, with_archive = (send_cost_us(options.ringwork, has_archive, options.seconds) for has_archive in (False, True))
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
    parser.add_argument("--items", type=int, default=10_000_000)
    options = parser.parse_args()

    for name in options.measurements:
        measurements[name](options)


if __name__ == "__main__":
    main()
