"""Network namespaces for nodes, and ways to split the network between them. Needs root and `ip`."""

import contextlib
import ctypes
import itertools
import os
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

from nodes import Failure, Node, Testbed

CLONE_NEWNET = 0x40000000


def ip(line: str) -> None:
    subprocess.run(["ip", *line.split()], check=True, timeout=60)


class Network:
    """One bridge for clients, which is never cut, and two for the nodes: a split moves some nodes to the second.

    This process first enters a new namespace. So its links and addresses meet those of no other run, and end with it.
    Threads that exist already stay outside.
    """

    def __init__(self, testbed: Testbed) -> None:
        self.testbed, self.numbers = testbed, itertools.count(1)
        if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET):
            raise Failure(f"no network namespace: {os.strerror(ctypes.get_errno())}")

        for bridge in ("clients", "together", "apart"):
            ip(f"link add {bridge} up type bridge")
        ip("addr add 10.219.1.254/24 dev clients")

    def add(self, settings: Sequence[str] = (), certificates: Path | None = None) -> Node:
        """A further node in a namespace of its own. It is not started yet."""
        number = next(self.numbers)
        name, namespace = f"n{number}", f"drill{os.getpid()}-{number}"
        http, cluster = f"10.219.1.{number}", f"10.219.0.{number}"
        ip(f"netns add {namespace}")
        self.testbed.callback(ip, f"netns del {namespace}")

        ip(f"-n {namespace} link set lo up")
        for link, bridge, host in (("cluster", "together", cluster), ("http", "clients", http)):
            ip(f"link add {link}-{name} type veth peer name {link} netns {namespace}")
            ip(f"link set {link}-{name} master {bridge} up")
            ip(f"-n {namespace} addr add {host}/24 dev {link}")
            ip(f"-n {namespace} link set {link} up")
        addresses = (f"{http}:8098", f"{cluster}:8099")
        return Node(self.testbed, name, settings, addresses=addresses, namespace=namespace, certificates=certificates)


@contextlib.contextmanager
def cut_off(nodes: Sequence[Node]) -> Iterator[None]:
    """These nodes reach only each other."""
    for node in nodes:
        ip(f"link set cluster-{node.name} master apart")
    yield
    for node in nodes:
        ip(f"link set cluster-{node.name} master together")


@contextlib.contextmanager
def separated(some: Sequence[Node], others: Sequence[Node]) -> Iterator[None]:
    """Packets between the two sides go to a hardware address that nobody has. Further nodes still reach both."""
    pairs = [*itertools.product(some, others), *itertools.product(others, some)]
    entries = [(one.namespace, f"{other.cluster.partition(':')[0]} dev cluster") for one, other in pairs]

    for namespace, entry in entries:
        ip(f"-n {namespace} neigh replace {entry} lladdr 02:00:00:00:00:01 nud permanent")
    yield
    for namespace, entry in entries:
        ip(f"-n {namespace} neigh del {entry}")


@contextlib.contextmanager
def throttled(node: Node, kilobits_per_second: int) -> Iterator[None]:
    """Limits both directions of a node's link to the others. Needs `tc`."""
    ends = [([], f"cluster-{node.name}"), (["-n", node.namespace], "cluster")]
    limit = ["tbf", "rate", f"{kilobits_per_second}kbit", "burst", "4kb", "latency", "400ms"]

    for namespace, link in ends:
        subprocess.run(["tc", *namespace, "qdisc", "add", "dev", link, "root", *limit], check=True, timeout=60)
    yield
    for namespace, link in ends:
        subprocess.run(["tc", *namespace, "qdisc", "del", "dev", link, "root"], check=True, timeout=60)
