"""The ways in which disk.py damages the files of a node."""

import contextlib
import itertools
import os
import random
import shutil
import signal
import time
from pathlib import Path

from disk_cluster import DiskNode, overwrite
from nodes import Failure, Node, wait_until

PAGE_BYTES = 4096

# For each kind of file, its weight and its pattern in the data directory. No pattern reaches into `store.damaged`.
FILES = {
    "journal": (10, "store/*.wal"),
    "table": (10, "store/keyspaces/*/tables/*"),
    "current": (2, "store/keyspaces/*/current"),
    "keyspace-version": (2, "store/keyspaces/*/v[0-9]*"),
    "keyspace-name": (1, "store/keyspaces/*/name"),
    "keyspace": (2, "store/keyspaces/*"),
    "store-version": (1, "store/version"),
    "store-other": (2, "store/*"),
    "search": (2, "search/**/*"),
    **{name: (1, name) for name in ("ring", "metadata", "uptime", "layout", "place", "commit-mark", "identity")},
}


def files_of(node: Node, kind: str) -> list[Path]:
    paths = sorted(path for path in node.data.glob(FILES[kind][1]) if path.is_dir() == (kind == "keyspace"))
    if kind == "store-other":
        return [path for path in paths if path.suffix != ".wal" and path.name != "version"]
    return paths


def damage_file(path: Path, chance: random.Random, how: str = "") -> str:
    if path.is_dir():
        shutil.rmtree(path)
        return "removed"

    content = path.read_bytes()
    used = len(content.rstrip(b"\0") if path.suffix == ".wal" else content)
    how = how or chance.choice(["flip", "zero", "cut", "remove"])
    if how == "remove" or not used:
        path.unlink()
        return "removed"

    near = chance.choice([0, chance.randrange(min(used, 64))])
    at = chance.choice([near, chance.randrange(used), used - 1 - near])
    if how == "cut":
        os.truncate(path, at)
        return f"cut at {at} of {used}"

    page = at - at % PAGE_BYTES
    if how == "zero" and any(before := content[page : page + PAGE_BYTES]):
        overwrite(path, page, bytes(len(before)))
        return f"page zeroed at {page} of {used}"

    overwrite(path, at, bytes([content[at] ^ 1 << chance.randrange(8)]))
    return f"bit flipped at {at} of {used}"


def damage(node: Node, kind: str, chance: random.Random) -> str:
    """Damages one file of that kind, and says how. Returns nothing if there is none."""
    while paths := files_of(node, kind):
        path = chance.choice(paths)
        # A node that runs can remove a table at any moment.
        with contextlib.suppress(FileNotFoundError):
            return f"{path.relative_to(node.data)} {damage_file(path, chance)}"
    return ""


def restore_identity(node: Node, log_bytes: int) -> str:
    """If the node refuses to start, does what its message says."""
    starts = node.starts
    wait_until(f"{node.name} starts or refuses to", lambda: node.is_ready() or node.starts > starts + 1)
    if node.is_ready():
        return "it starts all the same"

    with node.stopped(signal.SIGKILL):
        said = [line for line in node.log.read_bytes()[log_bytes:].decode().splitlines() if not line.startswith("drill")]
        message = " ".join(line for line in said if "identity" in line)
        if "identity.previous" in message and (node.data / "identity.previous").exists():
            (node.data / "identity.previous").replace(node.data / "identity")
            return "identity.previous put in place"
        if "copy" in message or "backup" in message:
            shutil.copy(node.data.with_suffix(".identity"), node.data / "identity")
            return "a copy put in place"
    raise Failure(f"{node.name} does not start, and does not say what to do: {said[-3:]}")


def disturb(node: DiskNode, kinds: list[str], chance: random.Random) -> list[str]:
    """Ends the node and damages a file of one of these kinds. Returns what was done."""
    # Sorting by these times picks by weight, and has another kind ready if the node has no such file.
    kinds = sorted(kinds, key=lambda kind: chance.expovariate(FILES[kind][0]))
    wants_table = kinds[:1] == ["table"]
    compacts, loses_power, while_running = (chance.random() < share for share in (0.25, 0.5, 0.35))
    steps = []

    if compacts or (wants_table and not files_of(node, "table")):
        node.run("compact")
        time.sleep(chance.uniform(0, 0.5))
        steps.append("compact")

    if wants_table and while_running and (done := damage(node, "table", chance)):
        node.note(done)
        time.sleep(chance.uniform(0, 1))
        steps.append(f"{done} while it runs")
        kinds = []

    with node.stopped(signal.SIGKILL):
        steps.append(f"power loss ({node.lose_power()} bytes)" if loses_power else "kill")
        steps += itertools.islice(filter(None, (damage(node, kind, chance) for kind in kinds)), 1)
        node.note(", ".join(steps))
        log_bytes = node.log.stat().st_size

    if steps[-1].startswith("identity "):
        steps.append(restore_identity(node, log_bytes))
    return steps
