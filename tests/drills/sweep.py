#!/usr/bin/env python3
"""Each kind of damage to each kind of file and folder: on a single node, and on one, two and all of three.

    tests/drills/sweep.py target/release/examples/bank                    everything
    tests/drills/sweep.py target/release/examples/bank --only '3/3 table' --seed 2

Each read and list is right or an error, and `doctor` fails while something cannot be read. Added files and damage on one
of three nodes cost nothing.
"""

import argparse
import collections
import contextlib
import itertools
import random
import re
import shutil
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from disk_damage import FILES, damage_file
from nodes import Failure, Node, Testbed, form, require, wait_until
from records import MODULES, Records

# How many nodes are damaged, of how many.
SCOPES = ("1/1", "1/3", "2/3", "3/3")
FOLDERS = {
    "keyspace": "store/keyspaces/*",
    "tables-folder": "store/keyspaces/*/tables",
    "keyspaces-folder": "store/keyspaces",
    "store-folder": "store",
    "search-folder": "search",
}
PATTERNS = {kind: pattern for kind, (_, pattern) in FILES.items()} | {"keyspace-owner": "store/keyspaces/*/owner"} | FOLDERS
OF_CONTENT = ("flip", "zero", "cut")
OF_NAMES = ("remove", "add", "rename", "exchange", "foreign")
SETTINGS = ("cluster.ring_size=9", "http.request_timeout=2s")
WRITES = 12
# An idle store begins a new journal when it has this much.
FILLER_BYTES = 2 << 20
# After this time, what a cluster with several damaged nodes still refuses counts as missing.
HEALING_SECONDS = 6


def paths_of(data: Path, kind: str) -> list[Path]:
    paths = sorted(path for path in data.glob(PATTERNS[kind]) if path.is_dir() == (kind in FOLDERS))
    return [path for path in paths if kind != "store-other" or (path.suffix != ".wal" and path.name != "version")]


def copy(source: Path, target: Path) -> None:
    if source.is_dir():
        shutil.rmtree(target, ignore_errors=True)
        shutil.copytree(source, target)
    else:
        shutil.copyfile(source, target)


def damage(data: Path, stranger: Path, kind: str, how: str, chance: random.Random) -> None:
    """Of many files it damages most, so that some keys are hit on every node."""
    paths = paths_of(data, kind)
    for path in chance.sample(paths, len(paths) - len(paths) // 4):
        if how == "add":
            copy(path, path.with_name(path.name + chance.choice([".bak", " (copy)", "000"])))
            (path.parent / chance.choice([".keep", "Thumbs.db", "._1"])).touch()
            (path.parent / "lost+found").mkdir(exist_ok=True)
        elif how == "rename":
            path.rename(path.with_name(chance.choice([f"{path.name}.old", f"900{path.name}"])))
        elif how == "exchange":
            neighbours = [other for other in sorted(path.parent.iterdir()) if other.is_dir() == path.is_dir()]
            if others := [other for other in (paths if len(paths) > 1 else neighbours) if other != path]:
                other = chance.choice(others)
                aside = other.rename(data / "aside")
                path.rename(other)
                aside.rename(path)
        elif how == "foreign":
            namesake = stranger / path.relative_to(data)
            copy(namesake if namesake.exists() else chance.choice(paths_of(stranger, kind)), path)
        else:
            damage_file(path, chance, how)


class Site:
    """A cluster with data in tables and in journals."""

    numbers = itertools.count()

    def __init__(self, testbed: Testbed, size: int) -> None:
        number = next(self.numbers)
        self.nodes = [Node(testbed, f"s{number}n{index + 1}", SETTINGS) for index in range(size)]
        form(self.nodes)
        self.records = Records(self.nodes[0], 1 + number * 10_000)
        self.write(WRITES)
        self.outlive_journals()
        self.write(WRITES // 2)

    def outlive_journals(self) -> None:
        """While a node has its first journal, it can make all tables again from that."""
        journals = [path for node in self.nodes for path in paths_of(node.data, "journal")]
        self.nodes[0].must("PUT", "/buckets/filler/keys/k?w=all", random.randbytes(FILLER_BYTES), {"content-type": "image/png"})
        wait_until("the first journals are removed", lambda: not any(path.exists() for path in journals), pause=0.2)

    def write(self, count: int) -> None:
        for module in MODULES * count:
            wait_until(f"a write to {module}", partial(lambda to: self.records.write(self.nodes[0], to, "w=all").ok, module))
        self.nodes[0].run("wait", "safe" if len(self.nodes) > 1 else "settled")

        def is_searchable() -> bool:
            """On a busy machine a commit can end with a warning that some nodes have not indexed everything yet."""
            answer = self.nodes[0].ask("POST", "/solr/books/update?commit=true", [])
            return answer.ok and "warning" not in answer.text

        wait_until("all nodes find all documents", is_searchable)

    def refusals(self) -> list[str]:
        """Reads and lists everything, at the nodes that run."""
        nodes = [node for node in self.nodes if node.runs()] or self.nodes
        requests = [partial(self.records.list, node, module) for node in nodes for module in MODULES]
        for module, numbers in self.records.acknowledged.items():
            requests += [partial(self.records.read, random.choice(nodes), module, number) for number in numbers]
        with ThreadPoolExecutor(32) as pool:
            return [str(answer) for answer in pool.map(lambda request: request(), requests) if not answer.ok]

    def try_out(self, case: str, stranger: Path, chance: random.Random) -> str:
        scope, kind, how = case.split()
        victims = chance.sample(self.nodes, int(scope[0]))
        ending = chance.choice([signal.SIGKILL, signal.SIGTERM])
        for node in victims:
            node.process.send_signal(ending)
        for node in victims:
            node.process.wait(60)
            damage(node.data, stranger, kind, how, chance)

        for node in victims:
            node.spawn()
        wait_until("the nodes start or end", lambda: all(not it.runs() or it.ask("GET", "/health/live").ok for it in victims))
        with contextlib.suppress(Failure):
            wait_until("they are ready", lambda: all(not it.runs() or it.is_ready() for it in victims), HEALING_SECONDS)

        # It comes first, because it must not depend on a client that has met the damage.
        doctor = next((node for node in self.nodes if node.runs()), victims[0]).attempt("doctor")
        must_heal = scope == "1/3" or how == "add" or not doctor.returncode
        deadline = time.monotonic() + (60 if must_heal else HEALING_SECONDS)
        while (refusals := self.refusals()) and time.monotonic() < deadline and any(node.runs() for node in self.nodes):
            time.sleep(1)
        require(not (refusals and must_heal), f"{refusals[:1]}, and doctor said:\n{doctor.stdout}")

        for node in victims:
            require(node.runs() or (node.process.returncode == 1 and how != "add"), f"{node.name} has ended")
            if refusals and node.runs() and not node.attempt("doctor").returncode:
                wait_until("all is served, because doctor passes", lambda: not self.refusals(), pause=1)
        return "a start is refused" if not all(node.runs() for node in victims) else "reads are refused" if refusals else "all is served"

    def remove(self) -> None:
        for node in self.nodes:
            node.kill()
            shutil.rmtree(node.data)
            node.log.unlink()


def run(testbed: Testbed, stranger: Path, seed: int, case: str) -> str:
    site = Site(testbed, int(case[2]))
    try:
        outcome = site.try_out(case, stranger, random.Random(f"{seed} {case}"))
        print(f"{case}: {outcome}", flush=True)
    except Failure as failure:
        outcome = "FAILED"
        print(f"{case}: FAILED: {failure}", *(node.log.read_text()[-1500:] for node in site.nodes), sep="\n", flush=True)
    site.remove()
    return outcome


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("--only", default="", help="a regular expression for the cases, such as '2/3 journal cut'")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--jobs", type=int, default=4)
    options = parser.parse_args()

    damages = [f"{kind} {how}" for kind in PATTERNS for how in OF_NAMES + (() if kind in FOLDERS else OF_CONTENT)]
    cases = [case for case in map(" ".join, itertools.product(SCOPES, damages)) if re.search(options.only, case)]
    require(cases, "no case matches")

    with Testbed(options.program) as testbed, ThreadPoolExecutor(options.jobs) as pool:
        [stranger] = Site(testbed, 1).nodes
        stranger.stop()
        outcomes = collections.Counter(pool.map(partial(run, testbed, stranger.data, options.seed), cases))
    print(dict(outcomes))
    sys.exit("FAILED" in outcomes)


if __name__ == "__main__":
    main()
