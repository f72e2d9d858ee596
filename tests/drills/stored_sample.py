#!/usr/bin/env python3
"""Makes a stored sample: data directories as a released program leaves them, with every kind of row and file, and a list
of what must be found in them. tests/process/cluster/stored.rs and tests/entities/stored.rs start today's program on
copies of the samples that are kept.

  tests/drills/stored_sample.py PROGRAM COMMIT [KIND]   writes tests/process/stored/COMMIT-*.{tar.gz,json}

PROGRAM is that commit's example `notes`, a whole node with a module of items. Its examples `durable_chat`, `auction` and
`shop`, and `ledger` of tests/entities, must be in the same directory.
`alone` is one node that was stopped in peace. `cluster` is three nodes that were killed: one was down and hints wait for
it, one was being given partitions, and one idempotency key got two ids on two sides that did not see each other.
`actors` and `timers` are one killed node each, of those two examples. `entities` is one killed node of `ledger`, and
`groups` is three that were stopped in peace. All samples of one node also have backups of it.
`shop` is one killed node with collections, indexes and waiting runs. Its backups are an archive.
`history` is one killed node of the shop, with the calls and ended runs of its orders.
`tickets` is one node of `ledger` that was killed soon after a deploy: it has elements of two versions and an unindexed key.
`link` is a source with a paused link, and its target, which lacks the last changes.
Ports: PORT (24900) and the nine after it. It wants tar and faketime; nothing but Python's standard library."""
import json, os, shutil, signal, subprocess, sys, time, urllib.parse
from typing import Any

import nodes as drills
from nodes import Testbed, once, wait_until as until

PORT = int(os.environ.get("PORT", "24900"))


class Node(drills.Node):
    answer_seconds, command_seconds = 20, 60

    def __init__(self, testbed, number, seed=None, settings=(), example=None):
        addresses = ("127.0.0.1:%d" % (PORT + 2 * number), "127.0.0.1:%d" % (PORT + 2 * number + 1))
        super().__init__(testbed, "n%d" % number, settings, seed, addresses=addresses)
        if example:
            self.program = os.path.join(os.path.dirname(self.program), example)

    def status(self, path):
        return self.ask("GET", path).status

    def send(self, user, text, key=None, query="", sender="bob"):
        path = "/chat/users/%s/messages%s" % (user, query)
        return self.must("POST", path, {"text": text, "from": sender}, once(key)).json()["id"]

    def put(self, path, value, headers=None):
        return self.must("PUT", path, value, {"Content-Type": "text/plain", **(headers or {})})


def log_of(node, user):
    return node.json("/chat/users/%s/messages?limit=1000" % user)["messages"]


SHOWN = ("content-type", "link", "last-modified", "x-riak-meta-", "x-riak-index-")


def read(node, path):
    """Reads an object as a client sees it: its values, its context, and its metadata if it has a single value."""
    answer = node.ask("GET", path)
    status, head, text = answer.status, answer.headers, answer.text
    if status == 404:
        return {"path": path, "values": [], "deleted": head.get("x-riak-deleted") == "true"}
    context = head["x-riak-vclock"]
    if status == 300:
        tags = text.split()[1:]
        values = sorted(node.must("GET", "%s?vtag=%s" % (path, tag)).text for tag in tags)
        return {"path": path, "values": values, "context": context}
    described = {name: value for name, value in head.items() if name.startswith(SHOWN)}
    if len(text) > 1000:
        assert text == text[:16] * (len(text) // 16)
        return {"path": path, "repeated": text[:16], "times": len(text) // 16, "context": context}
    return {"path": path, "values": [text], "context": context, "headers": described}


def fill_chat(node):
    """Stores messages of each kind. Returns the keyed sends and a cursor, for the test to reuse."""
    for number in range(5):
        node.send("ann", "plain %d" % number)
    node.send("zo%C3%AB%2Fhome", "a user whose name has to be escaped", sender="J\u00fcrgen")
    keyed = [{"user": "keyed", "key": "order-17", "text": "once", "id": node.send("keyed", "once", "order-17")}]
    now = int(time.time() * 1000)  # a UUIDv7 becomes the message id and is accepted for a few minutes only
    node.send("keyed", "under an id of its sender", "%08x-%04x-7000-8000-00000000002a" % (now >> 16, now & 0xFFFF))
    deleted = [node.send("forgetful", "message %d" % number, "key-%d" % number if number % 2 else None) for number in range(6)]
    node.must("DELETE", "/chat/users/forgetful/messages?through=" + deleted[3])
    for number in range(1500):  # more than one delete removes at once, so some rows remain
        node.send("gone", str(number)) if number < 1499 else node.must(
            "DELETE", "/chat/users/gone/messages?through=" + node.send("gone", str(number)))
    page = node.json("/chat/users/ann/messages?limit=2")
    return keyed, {"user": "ann", "after": page["next"], "texts": ["plain 2", "plain 3", "plain 4"]}


def fill_kv(node):
    """Stores objects of each kind and returns their paths."""
    paths = []
    def put(path, value, headers=None):
        node.put(path, value, headers)
        if path not in paths:
            paths.append(path)
    node.run("bucket-type", "create", "carts", "allow_mult=true", "n_val=3", "--activate")
    node.run("bucket-type", "create", "once", "write_once=true", "--activate")
    node.run("bucket-type", "create", "waiting", "n_val=2")
    until("all have the type", lambda: node.json("/admin/bucket-types/waiting")["stage"] == "ready")
    node.must("PUT", "/buckets/latest/props", {"props": {"last_write_wins": True, "n_val": 2}})
    node.must("PUT", "/buckets/both/props", {"props": {"allow_mult": True}})
    put("/buckets/fruit/keys/apple", "red")
    put("/buckets/fruit/keys/pear%2F%C3%BC%00", "a key that has to be escaped")
    put("/buckets/fruit/keys/described", "described", {
        "Link": '</buckets/fruit/keys/apple>; riaktag="friend"', "X-Riak-Meta-Colour": "green",
        "X-Riak-Index-age_int": "7", "X-Riak-Index-name_bin": "one, two"})
    for value in ("one", "two", "three"):
        put("/types/carts/buckets/b/keys/siblings", value)
        put("/buckets/both/keys/siblings", value)
        put("/buckets/latest/keys/k", value)
    put("/types/once/buckets/b/keys/k", "written once")
    put("/types/carts/buckets/b/keys/resolved", "old")
    context = node.ask("GET", "/types/carts/buckets/b/keys/resolved").headers["x-riak-vclock"]
    put("/types/carts/buckets/b/keys/resolved", "new", {"X-Riak-Vclock": context})
    for path in ("/buckets/fruit/keys/eaten", "/types/carts/buckets/b/keys/removed"):
        put(path, "deleted soon")
        node.must("DELETE", path)
    for amount in ("5", "-2", "39"):
        node.must("POST", "/buckets/both/counters/visits", amount, {"Content-Type": "text/plain"})
    return paths


def without_run_details(answer: object) -> object:
    """Leaves out what is not stored: the time that a search took, and who is the claimant now."""
    if not isinstance(answer, dict):
        return answer
    answer.pop("responseHeader", None)
    if isinstance(props := answer.get("props"), dict):
        props.pop("claimant", None)
    return answer


def fill_items(node: Node) -> list[str]:
    """Stores documents, items and users. Returns the paths that show them."""
    node.run("search", "index", "create", "books")
    for change in (
        [{"id": name, "title_s": "first " + name, "sold_i": 1} for name in ("kept", "replaced", "updated", "deleted")],
        [{"id": "replaced", "title_s": "second"}],
        [{"id": "updated", "sold_i": {"inc": 41}}],
        {"delete": {"id": "deleted"}},
    ):
        node.must("POST", "/solr/books/update?commit=true", json.dumps(change), {"Content-Type": "application/json"})

    for name in ("milk", "milk", "removed", "again", "lasting?seconds=3000000000"):
        node.put("/notes/ann/" + name, "about " + name)
    for name in ("removed", "again"):
        node.must("DELETE", "/notes/ann/" + name)
    node.put("/notes/ann/again", "after its removal")

    node.must("PUT", "/admin/users/ann", {"roles": ["reader"]})
    node.must("POST", "/admin/users/ann/password", {"password": "correct horse"})
    node.must("POST", "/admin/users/ann/tokens", {"name": "app"})
    node.run("user", "grant", "ann", "kv.put", "--on", "default/fruit")
    return [
        "/solr/books/select?q=*:*&sort=id+asc&omitHeader=true",
        "/search/index/books", "/notes/ann", "/notes/ann/milk", "/notes/ann/again", "/notes/ann/lasting", "/admin/users",
    ]


def datatype_path(kind: str, key: str) -> str:
    return f"/types/{kind}s/buckets/b/datatypes/{key}"


def update(node: Node, kind: str, key: str, change: dict[str, object], once_key: str | None = None) -> None:
    node.must("POST", datatype_path(kind, key) + "?w=all", change, once(once_key))


def fill_datatypes(nodes: list[Node]) -> tuple[list[str], dict[str, str]]:
    """Updates data types through all nodes in turn. Returns the paths that show them, and contexts for removals."""
    node = nodes[0]
    keys = {"counter": ["visits"], "set": ["small", "large", "again"], "gset": ["seen"], "hll": ["few", "many"], "map": ["ann"]}
    for kind in keys:
        node.run("bucket-type", "create", kind + "s", "datatype=" + kind, "--activate")
        until("all have the type", lambda: all(each.status(f"/types/{kind}s/props") == 200 for each in nodes))

    # An object remembers 32 updates. A map adds up the increments before those.
    for number in range(80):
        writer = nodes[number % len(nodes)]
        update(writer, "counter", "visits", {"increment": 2} if number % 2 else {"decrement": 1})
        home = {"update": {"rings_counter": 2, "door_map": {"update": {"knocks_counter": -1}}}}
        update(writer, "map", "ann", {"update": {"logins_counter": 1, "spare_counter": 3, "home_map": home}})

    home = {"update": {"verified_flag": "enable", "open_flag": "enable", "pets_set": {"add_all": ["cat", "dog", "eel"]}}}
    update(node, "map", "ann", {"update": {"name_register": "Anne", "gone_counter": 9, "home_map": home}})
    home = {"update": {"open_flag": "disable", "pets_set": {"remove": "eel"}}}
    update(node, "map", "ann", {"update": {"name_register": "Ann", "home_map": home}, "remove": ["gone_counter"]})
    update(node, "map", "ann", {"update": {"logins_counter": 20}}, once_key="login-17")
    update(node, "counter", "visits", {"increment": 2}, once_key="visit-17")

    update(node, "set", "small", {"add_all": ["eggs", "milk", "removed", "th\u00e9"]})
    update(node, "set", "small", {"remove": "removed"})
    update(node, "set", "again", {"add": "before its deletion"})
    node.must("DELETE", "/types/sets/buckets/b/keys/again")
    update(node, "set", "again", {"add": "after its deletion"})
    update(node, "gset", "seen", {"add_all": ["a", "b"]})
    update(node, "hll", "few", {"add_all": ["a", "b", "c"]})
    update(node, "hll", "many", {"add_all": [str(number) for number in range(10000)]})

    # Each batch has more than 4 KiB and becomes a part. A removal merges the parts, so it comes early.
    for batch in range(3):
        members = [f"{batch}-{number:02}-" + "x" * 90 for number in range(45)]
        update(nodes[batch % len(nodes)], "set", "large", {"add_all": [f"in part {batch}", *members]})
        if batch == 0:
            update(node, "set", "large", {"remove": members[0]})
    update(node, "set", "large", {"add": "in no part"})

    removable = [datatype_path("set", "small"), datatype_path("set", "large"), datatype_path("map", "ann")]
    contexts = {path: node.json(path)["context"] for path in removable}
    update(node, "set", "small", {"add": "milk"})  # the context has not seen this addition
    return [datatype_path(kind, key) + "?include_context=false" for kind in keys for key in keys[kind]], contexts


def fill_indexes(node: Node) -> list[str]:
    """Stores, replaces and deletes entries of secondary indexes. Returns the queries that show them."""
    for name, age in (("ann", 41), ("ann", 42), ("bob", -1), ("deleted", 5)):
        entries = {"X-Riak-Index-age_int": str(age), "X-Riak-Index-city_bin": "Oslo, Rome"}
        node.put(f"/buckets/people/keys/{name}?w=all", name, entries)
    node.must("DELETE", "/buckets/people/keys/deleted?w=all")
    return ["/buckets/people/index/" + query for query in ("age_int/-9/99?return_terms=true", "city_bin/Oslo", "$bucket/_")]


def back_up(node: Node) -> None:
    """Adds a backup to the sample. The first is full, and later ones have the changes."""
    node.run("backup", str(node.testbed.directory / "backups"))


def found(node, paths, items, **more):
    """Returns the sample's expected contents, as this node serves them now."""
    status = node.json("/admin/status")
    return {
        "boot": status["boot"],
        "chat": {user: log_of(node, user) for user in ("ann", "keyed", "forgetful", "gone", "zo%C3%AB%2Fhome")},
        "users": node.json("/chat/users")["users"],
        "objects": [read(node, path) for path in paths],
        "counters": {"/buckets/both/counters/visits": node.must("GET", "/buckets/both/counters/visits").text},
        "json": {path: without_run_details(node.json(path)) for path in (
            "/buckets/latest/props", "/buckets/both/props", "/types/carts/props", "/types/once/props",
            "/admin/bucket-types/waiting", "/admin/settings/repair.items_per_second", "/admin/settings/chat.r", *items)},
        **more,
    }


def keep(out, nodes, what):
    root = nodes[0].testbed.directory
    for node in nodes:
        shutil.rmtree(os.path.join(node.data, "store.rescue"), ignore_errors=True)
    directories = [node.name for node in nodes]
    directories += ["backups"] if os.path.isdir(os.path.join(root, "backups")) else []
    # Use a sparse archive: a journal is 64 MiB but mostly empty.
    subprocess.run(["tar", "-cSzf", out + ".tar.gz", "--owner=0", "--group=0", "-C", root, *directories], check=True)
    with open(out + ".json", "w") as file:
        json.dump(what, file, indent=1, ensure_ascii=False)
        file.write("\n")
    print("%s.tar.gz: %d bytes" % (out, os.path.getsize(out + ".tar.gz")))


KV = ("cluster.ring_size=8", "kv.delete_mode=keep")


def alone(testbed, out):
    # Let the oldest tombstone expire after a minute, so that the sample includes the row that records the expiry.
    settings = ("kv.tombstone_keep=1m", "kv.sweep_interval=1s", "kv.delete_delay=10ms", "cluster.ring_size=8")
    node = Node(testbed, 1, settings=settings)
    node.start()
    node.put("/buckets/fruit/keys/forgotten", "forgotten")
    node.must("DELETE", "/buckets/fruit/keys/forgotten")
    time.sleep(65)
    node.stop()
    node.settings = KV
    node.start()
    node.run("set", "repair.items_per_second", "4321")
    node.run("set", "chat.r", "one")
    keyed, cursor = fill_chat(node)
    paths = fill_kv(node)
    datatypes, contexts = fill_datatypes([node])
    back_up(node)
    node.run("compact")  # what was written so far is then in tables
    update(node, "set", "large", {"add": "after the first backup"})
    items = fill_items(node) + fill_indexes(node) + datatypes
    back_up(node)
    what = found(node, paths, items, keyed=keyed, cursor=cursor, contexts=contexts)
    node.stop()
    keep(out, [node], what)


def cluster(testbed, out):
    first = Node(testbed, 1, settings=KV)
    first.start()
    second = Node(testbed, 2, seed=first, settings=KV)
    join(second, first, 2)
    until("settled", lambda: all(settled(node) for node in (first, second)))
    # Keep the claimant running, because a third node joins at the end.
    claimant = first.json("/admin/members")["claimant"]
    stays, goes = (first, second) if claimant in (first.name, member(first, first.name)["id"]) else (second, first)

    # Two nodes independently assign different ids to one idempotency key.
    goes.stop()
    until("the other is seen as down", lambda: member(stays, goes.name)["available"] == "down")
    ids = [stays.send("keyed", "twice", "twice", "?w=1&r=1")]
    stays.stop()
    goes.start()
    until("the other is seen as down", lambda: member(goes, stays.name)["available"] == "down")
    until("it stands in for the other", lambda: goes.status("/chat/users/keyed/messages?r=1") == 200)
    ids.append(goes.send("keyed", "twice", "twice", "?w=1&r=1"))
    stays.start()
    until("settled", lambda: all(settled(node) for node in (stays, goes)))
    until("one id", lambda: all([m["text"] for m in log_of(node, "keyed")].count("twice") == 1 for node in (stays, goes)))
    assert ids[0] != ids[1], ids

    stays.run("set", "repair.items_per_second", "4321")
    stays.run("set", "chat.r", "one")
    stays.run("set", "handoff.bytes_per_second", "256KiB")
    keyed, cursor = fill_chat(stays)
    paths, items = fill_kv(stays), fill_items(stays)
    datatypes, contexts = fill_datatypes([stays, goes])
    items += datatypes
    # Ask the indexes now: they may refuse while a node is down.
    queries = {path: stays.json(path) for path in fill_indexes(stays)}
    for number in range(6):  # enough for a transfer to be under way for some seconds
        path = "/buckets/large/keys/%d" % number
        stays.put(path, "0123456789abcde%d" % number * 50000)
        paths.append(path)

    # Create hints by writing while a node is down.
    goes.kill()
    until("the other is seen as down", lambda: member(stays, goes.name)["available"] == "down")
    for number in range(5):
        stays.send("ann", "hinted %d" % number)
        stays.put("/buckets/hinted/keys/%d" % number, "hinted")
        paths.append("/buckets/hinted/keys/%d" % number)
    stays.must("POST", datatype_path("set", "large"), {"add": "hinted"})

    cursor["texts"] += ["hinted %d" % number for number in range(5)]
    what = found(stays, paths, items, keyed=keyed, cursor=cursor, aliases={"user": "keyed", "ids": sorted(ids), "text": "twice"})
    what["json"].update(queries)
    what["contexts"] = contexts

    # Create marks by writing to partitions that are being transferred.
    third = Node(testbed, 3, seed=stays, settings=KV)
    join(third, stays, 3)
    giving = lambda: any(each["kind"] == "ownership" and each["direction"] == "out" and each["bytes_sent"]
                         for each in stays.json("/admin/handoff")["running"])
    def caught():
        """Tries to pause the third node during an incoming transfer, which stalls it. Returns whether that worked."""
        if not giving():
            return False
        third.process.send_signal(signal.SIGSTOP)
        time.sleep(0.3)
        return giving() or third.process.send_signal(signal.SIGCONT)
    until("a transfer runs", caught)
    for number in range(40):
        path = "/buckets/marked/keys/%d" % number
        stays.put(path, "marked")
        what["objects"].append({"path": path, "values": ["marked"]})
    for node in (stays, third):
        node.kill()
    for node, row in ((stays, b"mark.0"), (stays, b"held.0"), (third, b"inbound.0")):
        assert row in journals(node), "%s has no row %s" % (node.name, row)
    keep(out, sorted((stays, goes, third), key=lambda node: node.name), what)


def actors(testbed: Testbed, out: str) -> None:
    node = Node(testbed, 1, settings=KV, example="durable_chat")
    node.start()
    for user, text in (("ann", "one"), ("ann", "two"), ("zo%C3%AB", "three")):
        node.must("POST", "/log/" + user, text)

    back_up(node)
    what = {"json": {path: node.json(path) for path in ("/log/ann", "/log/zo%C3%AB")}}
    node.kill()
    keep(out, [node], what)


def timers(testbed: Testbed, out: str) -> None:
    testbed.environment.pop("AUCTION_WEBHOOK", None)  # so the effect of a sale fails, and stays in the outbox
    node = Node(testbed, 1, settings=KV, example="auction")
    node.start()

    def auction(name: str, seconds: int, user: str) -> None:
        for step in ({"Open": {"seconds": seconds}}, {"Bid": {"price": 7, "user": user}}):
            assert node.must("POST", "/auctions/" + name, step).text == "true"

    auction("sold", 2, "ann")
    until("the winner is charged", lambda: node.json("/wallets/ann"))
    auction("lasting", 3_000_000_000, "cy")
    due = time.monotonic() + 10
    auction("overdue", 10, "bob")

    back_up(node)
    what = {"json": {path: node.json(path) for path in ("/wallets/ann", "/wallets/cy")}}
    node.kill()
    assert time.monotonic() < due, "the timer may have fired"
    keep(out, [node], what)


def probe(node: Node, key: str, token: int, *also: object) -> None:
    node.must("POST", f"/probes/{key}/change", {"token": token, "also": also})


def fill_entities(nodes: list[Node]) -> None:
    """Stores states, events, a lasting timer, a failing message and a failing effect."""
    node = nodes[0]
    node.must("POST", "/accounts/ann/deposit", {"cents": 500})
    node.must("POST", "/accounts/ann/transfer", {"to": "zo\u00eb/home", "cents": 200})
    for token in range(48):  # enough keys for each group to have some
        probe(nodes[token % len(nodes)], f"k{token % 24}", token)
    for token in (1, 2):  # more events than are kept
        probe(node, "busy", token, {"publish": 599})
    probe(node, "deleted", 1, {"timer": 3_000_000_000_000})
    probe(node, "deleted", 2, "delete")
    node.run("compact")

    probe(node, "k0", 48)
    probe(node, "large", 1, {"pad": 5000})
    probe(node, "lasting", 1, {"timer": 3_000_000_000_000})
    probe(node, "unlucky", 13, "ring")
    probe(node, "creditor", 1, {"transfer": ["debtor", -150]})  # it fails until the debtor has money
    until("the transfer has arrived", lambda: node.json("/accounts/zo%C3%AB%2Fhome/balance") == 200)
    until("two jobs have failed", lambda: len(node.json("/admin/outbox")["jobs"]) == 2)


def found_entities(node: Node) -> dict[str, object]:
    """Returns the answers that show all keys, and the failing jobs."""
    answers = {}
    for entity in ("accounts", "probes"):
        path = f"/admin/backup/entities/keys?entity={entity}"
        answers[path] = node.json(path)
        for key in answers[path]["keys"] + (["deleted"] if entity == "probes" else []):
            shown = f"/admin/backup/entities/key?entity={entity}&key={urllib.parse.quote(key, safe='')}"
            answer = node.json(shown)
            if key != "overdue":
                answers[shown] = {name: answer[name] for name in ("group", "state", "newest_event", "timers")}

    jobs = node.json("/admin/outbox")["jobs"]
    return {"json": answers, "failing": [{name: job[name] for name in ("id", "key")} for job in jobs]}


def set_overdue_timer(node: Node) -> float:
    """Returns the time before which the nodes have to end."""
    due = time.monotonic() + 20
    probe(node, "overdue", 1, {"timer": 20_000})
    return due


def in_a_century() -> dict[str, str]:
    """The environment of a program whose clock is 100 years ahead."""
    library = subprocess.check_output(["faketime", "-m", "-f", "+0", "printenv", "LD_PRELOAD"], text=True).strip()
    return {"LD_PRELOAD": library, "FAKETIME": "+100y", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}


def ledger(testbed: Testbed, number: int, seed: Node | None = None) -> Node:
    return Node(testbed, number, seed, ("cluster.ring_size=8",), example="ledger")


def entities(testbed: Testbed, out: str) -> None:
    node = ledger(testbed, 1)
    node.start()
    probe(node, "first", 1)  # creates the groups
    node.stop()

    # The receipt of an idempotency key is kept for a day. These have to outlast the sample.
    node.own_environment = in_a_century()
    node.start()
    assert node.ask("POST", "/accounts/keyed/withdraw", {"cents": 5}, {"Idempotency-Key": "declined"}).status == 409
    node.must("POST", "/accounts/keyed/deposit", {"cents": 7}, {"Idempotency-Key": "paid"})
    node.stop()

    node.own_environment = {}
    node.start()
    fill_entities([node])
    due = set_overdue_timer(node)
    back_up(node)
    what = found_entities(node)
    node.kill()
    assert time.monotonic() < due, "the timer may have fired"
    keep(out, [node], what)


def groups(testbed: Testbed, out: str) -> None:
    nodes = [ledger(testbed, 1)]
    nodes[0].start()
    probe(nodes[0], "first", 1)  # creates the groups, so that the joins change their voters
    for number in (2, 3):
        nodes.append(ledger(testbed, number, nodes[0]))
        join(nodes[-1], nodes[0], number)
        until("settled", lambda: all(settled(node) and member(node, nodes[-1].name)["id"] for node in nodes))
    nodes[0].run("wait", "settled")

    fill_entities(nodes)
    due = set_overdue_timer(nodes[0])
    what = found_entities(nodes[0])
    for node in nodes:
        node.stop()
        assert node.process.returncode == 0
    assert time.monotonic() < due, "the timer may have fired"
    keep(out, nodes, what)


def shop(testbed: Testbed, out: str) -> None:
    node = Node(testbed, 1, settings=("cluster.ring_size=8", "module.shop.pay_within_seconds=3000000000"), example="shop")
    node.start()
    archive = str(testbed.directory / "backups")

    def place(order: str, user: str) -> None:
        node.must("POST", f"/orders/{order}/place", {"user": user, "item": "tea", "count": 2})
        until("it is reserved", lambda: node.json(f"/orders/{order}/show")["stage"] == "reserved")

    def archived_until() -> str:
        report = node.attempt("backup", archive, "--verify", "--json")
        spans = [] if report.returncode else json.loads(report.stdout).get("archive")
        return spans[-1][1] if spans else ""

    def next_second() -> str:
        now = time.strftime("%FT%TZ", time.gmtime())
        until("the archive goes on", lambda: archived_until() > now, pause=0.3)
        return archived_until()

    node.must("POST", "/stock/tea/add", {"count": 100})
    for number in range(10):
        place(f"o{number}", "ann")
    node.run("compact")
    follower = node.launch("backup", archive, "--follow")
    next_second()

    # What follows is only in the changes of the archive, and in the journal.
    place("o10", "bob")
    earlier = {"at": next_second(), "free": node.json("/stock/tea/free")}
    place("o11", "zo\u00eb")
    node.must("POST", "/orders/o0/pay", {})
    node.must("POST", "/orders/o1/cancel", {})
    until("both have ended", lambda: node.json("/orders/o0/show")["stage"] == "shipped" and node.json("/stock/tea/free") == 78)
    place("o12", "bob")
    next_second()
    follower.terminate()
    follower.wait()

    paths = ["/orders/open", "/orders/history?equal=ann", "/stock/tea/free", *(f"/orders/o{number}/show" for number in range(13))]
    what = {"json": {path: node.json(path) for path in paths}, "earlier": earlier}
    node.kill()
    keep(out, [node], what)


def history(testbed: Testbed, out: str) -> None:
    node = Node(testbed, 1, settings=("cluster.ring_size=8",), example="shop")
    node.start()
    node.must("POST", "/stock/tea/add", {"count": 10})  # creates the groups
    node.stop()

    def history_of(order: str) -> Any:
        return json.loads(node.run("entities", "history", "orders", order, "--json"))

    def end_order(order: str, method: str) -> None:
        node.must("POST", f"/orders/{order}/place", {"user": "ann", "item": "tea", "count": 2})
        until("it is reserved", lambda: node.json(f"/orders/{order}/show")["stage"] == "reserved")
        node.must("POST", f"/orders/{order}/{method}", {})
        until("its run has ended", lambda: history_of(order)["runs"], pause=0.2)

    # An ended run is kept for a year at most. These have to outlast the sample.
    node.own_environment = in_a_century()
    node.start()
    end_order("paid", "pay")
    end_order("cancelled", "cancel")
    node.stop()

    node.own_environment = {}
    node.start()
    assert node.ask("POST", "/orders/cancelled/pay", {}).status == 409
    back_up(node)
    what = {"histories": {order: history_of(order) for order in ("paid", "cancelled")}}
    node.kill()
    keep(out, [node], what)


def tickets(testbed: Testbed, out: str) -> None:
    node = ledger(testbed, 1)
    node.own_environment = {"LEDGER_VERSION": "first-tickets"}
    node.start()
    for show in ("early", "late"):
        node.must("POST", f"/shows/{show}/sell", {"count": 5000})
    node.must("POST", "/tills/good/ring", {"count": 1})
    node.must("POST", "/tills/unlucky/ring", {"count": 13})  # the index of the second version panics at this key

    node.must("POST", "/shows/bought/buy", {"cents": 5000})
    until("its run waits", lambda: '"waiting"' in node.run("entities", "show", "shows", "bought", "--json"), pause=0.2)
    node.stop()

    node.own_environment = {"LEDGER_VERSION": "second-tickets"}
    node.start()
    until("the index is built", lambda: node.status("/tills/by_length") == 200)
    tills = node.json("/tills/by_length")
    assert tills["unindexed"] == ["unlucky"], tills

    # A write begins the conversion of the key's older elements in the background. The kill interrupts the second one.
    node.must("POST", "/shows/early/sell", {"count": 10})
    back_up(node)
    node.must("POST", "/shows/late/sell", {"count": 10})
    node.kill()
    keep(out, [node], {"tills": {name: tills[name] for name in ("entries", "unindexed")}})


def exported(node: Node) -> list[object]:
    return [json.loads(line) for line in node.run("export").splitlines()]


def link(testbed: Testbed, out: str) -> None:
    # A link of chat never expires, and one of kv with this setting after nine years.
    source, target = (Node(testbed, number, settings=(*KV, "kv.tombstone_keep=3650d")) for number in (1, 2))
    source.start()
    target.start()
    source.run("bucket-type", "create", "counters", "datatype=counter", "--activate")
    source.run("replication", "add", "west", target.url, "--module", "chat", "--module", "kv")

    for key in ("kept", "replaced", "deleted"):
        source.put(f"/buckets/fruit/keys/{key}?w=all", "confirmed")
    update(source, "counter", "visits", {"increment": 40})
    source.send("ann", "confirmed", query="?w=all")
    source.run("replication", "wait", "west")

    # The pause also keeps a test from sending to the address that the target has now.
    source.run("replication", "pause", "west")
    for key in ("replaced", "new"):
        source.put(f"/buckets/fruit/keys/{key}?w=all", "waiting")
    source.must("DELETE", "/buckets/fruit/keys/deleted?w=all")
    update(source, "counter", "visits", {"increment": 2})
    source.send("ann", "waiting", query="?w=all")

    what = {"source": exported(source), "target": exported(target), "keys_waiting": {"chat": 1, "kv": 4}}
    for node in (source, target):
        node.stop()
        # Without this file a node does not know that it runs on a copy, where it would drop the marks of the changes.
        os.remove(os.path.join(node.data, "place"))
    keep(out, [source, target], what)


def journals(node):
    store = os.path.join(node.data, "store")
    names = [name for name in os.listdir(store) if name.endswith((".jnl", ".wal"))]
    return b"".join(open(os.path.join(store, name), "rb").read() for name in names)


def member(node, name):
    members = node.json("/admin/members")["members"]
    return next((each for each in members if each["name"] == name), {"available": "absent", "id": None})


def settled(node):
    seen = node.json("/admin/members")
    return seen["settled"] and all(each["status"] == "valid" and each["available"] == "up" for each in seen["members"])


def join(new, node, members):
    new.spawn()
    new.wait_ready("/health/live")
    until("its join is staged", lambda: len(node.json("/admin/members")["members"]) == members)
    node.commit(1)


def main():
    if len(sys.argv) not in (3, 4):
        raise SystemExit(__doc__)
    program, commit = os.path.abspath(sys.argv[1]), sys.argv[2]
    out = os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "process", "stored", commit)
    os.makedirs(os.path.dirname(out), exist_ok=True)
    for make in (alone, cluster, actors, timers, entities, groups, shop, history, tickets, link):
        if len(sys.argv) == 4 and sys.argv[3] != make.__name__:
            continue
        with Testbed(program) as testbed:
            make(testbed, os.path.normpath("%s-%s" % (out, make.__name__)))


main()
