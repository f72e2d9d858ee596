#!/usr/bin/env python3
"""Changes the buckets and the schema of a large search index while a client searches it.

    tests/drills/search_changes.py target/release/ringwork changes|loading|leave [--documents 1000000]

changes: no search may be refused or incomplete. Attaching an empty bucket and adding a field may each take a hundredth
of the CPU time of a rebuild.
loading: `search add` of ten times the rows may take twelve times the CPU time.
leave: one of four nodes leaves, and no search may be refused or incomplete.
"""

import argparse
import sys
import time
from collections.abc import Callable

from nodes import (
    Failure,
    Node,
    Testbed,
    cpu_seconds,
    repeating,
    require,
    start_cluster,
    wait_until,
)

ANALYZER = '<filter class="solr.LowerCaseFilterFactory"/>'
IDLE_SHARE = 0.03
PATIENCE_SECONDS = 3600


def total(node: Node, index: str, query: str) -> int:
    return int(node.json(f"/solr/{index}/select?rows=0&q={query}")["response"]["numFound"])


def cost(node: Node, change: Callable[[], object]) -> float:
    """The CPU seconds of a change, up to the first second in which the node is idle."""
    begun = cpu_seconds(node.process.pid)
    change()

    def is_idle() -> bool:
        before = cpu_seconds(node.process.pid)
        time.sleep(1)
        return cpu_seconds(node.process.pid) - before <= IDLE_SHARE

    wait_until("the node is idle", is_idle, PATIENCE_SECONDS)
    return cpu_seconds(node.process.pid) - begun


def text_of(number: int) -> str:
    return f"running things number {number} of kind k{number % 1000}"


def load_rows(node: Node, index: str, count: int) -> float:
    file = node.testbed.directory / f"{index}.csv"
    file.write_text("id,title_t,n_i\n" + "".join(f"{number},{text_of(number)},{number}\n" for number in range(count)))
    node.must("PUT", f"/search/index/{index}", {})

    seconds = cost(node, lambda: node.run("search", "add", index, str(file)))
    require(total(node, index, "*:*") == count, f"{index} lacks rows")
    return seconds


def attach(node: Node, bucket: str) -> None:
    node.must("PUT", f"/buckets/{bucket}/props", {"props": {"search_index": "objects"}})


def fill_bucket(node: Node, count: int) -> None:
    def put(number: int) -> dict[str, str]:
        value = f'{{"title_t": "{text_of(number)}", "n_i": {number}}}'
        return {"op": "put", "bucket": "first", "key": f"k{number}", "content_type": "application/json", "value": value}

    for first in range(0, count, 1000):
        batch = {"operations": [put(number) for number in range(first, min(first + 1000, count))]}
        require(node.must("POST", "/kv/batch", batch).json()["failed"] == 0, "objects were refused")


def changes(node: Node, count: int) -> dict[str, Callable[[], None]]:
    """Each can be made several times, and returns when searches show it."""
    numbers = iter(range(100))

    def attach_bucket() -> None:
        attach(node, f"empty{next(numbers)}")
        require(total(node, "objects", "n_i:7") == 1, "the object is gone")

    def add_field() -> None:
        name = f"weight{next(numbers)}"
        node.must("POST", "/solr/objects/schema", {"add-field": {"name": name, "type": "long"}})
        wait_until("the field is a number", lambda: node.ask("GET", f"/solr/objects/select?q={name}:x").status == 400)

    def change_analyzer() -> None:
        schema = node.must("GET", "/search/schema/objects").text
        stemmed = ANALYZER + '<filter name="porterStem"/>'
        was_stemmed = stemmed in schema
        changed = schema.replace(stemmed, ANALYZER) if was_stemmed else schema.replace(ANALYZER, stemmed, 1)
        node.must("PUT", "/search/schema/objects", changed)
        expected = 0 if was_stemmed else count
        wait_until("it is rebuilt", lambda: total(node, "objects", "title_t:run") == expected, PATIENCE_SECONDS, 1)

    return {"attaching a bucket": attach_bucket, "adding a field": add_field, "changing an analyzer": change_analyzer}


def drill_changes(node: Node, count: int) -> list[str]:
    node.must("PUT", "/search/schema/objects", node.must("GET", "/search/schema/_yz_default").text)
    node.must("PUT", "/search/index/objects", {"schema": "objects"})
    cost(node, lambda: fill_bucket(node, count))
    totals: list[int] = []

    with repeating([lambda: totals.append(total(node, "objects", "*:*"))], 0.1) as searches:
        attach(node, "first")
        wait_until("it is found", lambda: searches.ended.is_set() or count in totals, PATIENCE_SECONDS, 1)
        first_whole = totals.index(count) if count in totals else 0
        for change in (all_changes := changes(node, count)).values():
            change()
    require(set(totals[:first_whole]) <= {0} and set(totals[first_whole:]) == {count}, f"found: {set(totals)}")
    print(f"{len(totals)} searches were answered, {first_whole} of them while the first bucket was read")

    # The costs are measured without the searches.
    cost(node, lambda: None)
    costs = {name: cost(node, change) for name, change in all_changes.items()}
    print(", ".join(f"{name}: {seconds:.2f} s of CPU" for name, seconds in costs.items()))
    rebuild = costs.pop("changing an analyzer")
    return [f"{name} takes more than a hundredth of a rebuild" for name, spent in costs.items() if spent > rebuild / 100]


def drill_loading(node: Node, count: int) -> list[str]:
    few = load_rows(node, "few", count // 10)
    many = load_rows(node, "many", count)
    print(f"{count // 10} rows take {few:.1f} s of CPU, and {count} take {many:.1f} s: {many / few:.1f} times as much")
    return ["loading grows faster than the rows"] if many > 12 * few else []


def drill_leave(nodes: list[Node], count: int) -> list[str]:
    node = nodes[0]
    node.must("PUT", "/search/index/objects", {})
    attach(node, "first")
    fill_bucket(node, count)
    for each in nodes:
        cost(each, lambda: None)
    seconds: list[float] = []

    def search() -> None:
        begun = time.monotonic()
        require(total(node, "objects", "*:*") == count, "a search lacks objects")
        seconds.append(time.monotonic() - begun)

    begun = time.monotonic()
    with repeating([search], 0.1):
        nodes[-1].run("cluster", "leave")
        node.commit(1)
        node.wait_settled(PATIENCE_SECONDS)
        node.run("wait", "safe", "--timeout", "10m")
    print(f"the leave took {time.monotonic() - begun:.0f} s, and the slowest of {len(seconds)} searches {max(seconds):.1f} s")
    return []


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("drill", choices=["changes", "loading", "leave"])
    parser.add_argument("--documents", type=int, default=1_000_000)
    arguments = parser.parse_args()

    drill = drill_changes if arguments.drill == "changes" else drill_loading
    with Testbed(arguments.program, patience=PATIENCE_SECONDS) as testbed:
        if arguments.drill == "leave":
            missed = drill_leave(start_cluster(testbed, 4, ["kv.pb_enabled=false"]), arguments.documents)
        else:
            [node] = start_cluster(testbed, 1, ["quorum.n_val=1", "cluster.ring_size=12", "kv.pb_enabled=false"])
            missed = drill(node, arguments.documents)
    require(not missed, "; ".join(missed))


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(f"FAILED: {failure}")
