#!/usr/bin/env python3
"""Tries replication with real, secured clusters under load, and compares their data with what they have acknowledged.

sites    two active sites in network namespaces, with delay, loss, cuts, kills and a join; needs root
move     clients move from a ring of 12 to one of 120, by the steps of the manual
stream   examples/stream_to_sqlite.py, with kills of a node and of the receiver

The program is the example two_modules.
"""

import argparse
import fcntl
import itertools
import json
import multiprocessing
import os
import random
import select
import sqlite3
import ssl
import struct
import subprocess
import sys
import time
from collections import Counter, deque
from collections.abc import Callable
from contextlib import closing
from multiprocessing.synchronize import Event
from pathlib import Path
from typing import Any

from network import ip
from nodes import (
    JSON,
    Connection,
    Load,
    Node,
    Testbed,
    create_certificates,
    form,
    once,
    repeating,
    require,
    wait_until,
)

PORT, CLIENTS, PATIENCE_SECONDS = 8098, 8, 300
SQLITE_EXAMPLE = Path(__file__).resolve().parents[2] / "examples/stream_to_sqlite.py"
DELAY_SECONDS, LOSS = 0.08, 0.01
DATATYPES = ("counter", "set", "gset", "hll", "map")
BEGUN = time.monotonic()


def say(text: str) -> None:
    print(f"{time.monotonic() - BEGUN:4.0f} s  {text}", flush=True)


def until(what: str, holds: Callable[[], bool]) -> None:
    wait_until(what, holds, PATIENCE_SECONDS, 0.3)


class Drill(Testbed):
    def __init__(self, program: str, seconds: float) -> None:
        super().__init__(program, patience=PATIENCE_SECONDS)
        self.seconds, self.reports = seconds, self.directory / "reports"
        self.reports.touch()
        self.environment["REPORTS"] = str(self.reports)

    def pause(self) -> None:
        time.sleep(self.seconds)


class Site:
    """Three nodes with an authority of their own, and room for a fourth."""

    def __init__(self, drill: Drill, name: str, ring_size: int, network: str = "", namespace: str = "") -> None:
        self.name, self.network = name, network or f"127.{random.randrange(78, 250)}.{random.randrange(256)}"
        hosts = {f"{name}{number}": f"{self.network}.{number}" for number in range(1, 5)}
        self.certificates = create_certificates(drill, name, hosts)
        self.authority = str(self.certificates / "authority.pem")
        # Clients log in with a token, and must not have the operator's certificate.
        self.tls = ssl.create_default_context(cafile=self.authority)

        def node(name: str, host: str) -> Node:
            addresses, settings = (f"{host}:{PORT}", f"{host}:{PORT + 1}"), [f"cluster.ring_size={ring_size}"]
            return Node(drill, name, settings, addresses=addresses, namespace=namespace, certificates=self.certificates)

        *self.members, self.spare = itertools.starmap(node, hosts.items())
        self.first = self.spare.seed = self.members[0]
        form(self.members, settle_seconds=60)

        self.token_file = self.certificates / "link.token"
        self.token_file.write_text(self.json("user", "add", "link", "--token")["token"])
        self.run("user", "grant", "link", "admin.replicate")

    def run(self, *words: str) -> str:
        return self.first.run(*words)

    def json(self, *words: str) -> Any:
        return json.loads(self.run(*words, "--json"))

    def refuses(self, reason: str, *words: str) -> None:
        done = self.first.attempt(*words)
        is_refused = done.returncode and reason in done.stderr.split("error:")[-1]
        require(is_refused, f"not refused for {reason}: {words}: {done.stdout}{done.stderr}")

    def define(self) -> str:
        """Creates what the clients need, and returns their token."""
        for datatype in DATATYPES:
            self.run("bucket-type", "create", datatype, f"datatype={datatype}", "--activate")
        self.run("search", "index", "create", "books")
        return str(self.json("user", "add", "shop", "--role", "writer", "--token")["token"])

    def link(self, other: "Site") -> None:
        access = ["--authority", other.authority, "--token-file", str(other.token_file)]
        self.run("replication", "add", other.name, *(node.url for node in other.members), *access)

    def copy_users(self, other: "Site") -> None:
        command = ["replication", "copy-definitions", other.name, "--users"]
        self.refuses("admin.users", *command)
        other.run("user", "grant", "link", "admin.users")
        self.run(*command)
        other.run("user", "revoke", "link", "admin.users")

    def wait(self, link: str) -> None:
        self.run("replication", "wait", link, "--timeout", f"{PATIENCE_SECONDS}s")

    def modules(self) -> list[Any]:
        links = self.json("replication", "status")["links"].values()
        return [module for link in links for module in link["modules"].values()]


class Client:
    """Writes and deletes keys of its own, and adds to keys that all clients share."""

    def __init__(self, name: str, site: Site, token: str) -> None:
        self.name, self.site, self.token = name, site, token
        self.connections: dict[str, Connection] = {}
        self.serials = itertools.count()
        self.may_retry = False
        self.requests = 0
        # For each name, whether it was kept or deleted.
        self.names: dict[str, bool] = {}
        self.sums_unknown = 0

    def ask(self, site: Site, method: str, path: str, body: Any = None, keyed: bool = False) -> Any:
        """Returns the answer, or None for 404."""
        self.requests += 1
        headers = JSON | {"authorization": f"Bearer {self.token}"}
        headers |= once(f"{self.name}-{self.requests}") if keyed else {}
        deadline = time.monotonic() + PATIENCE_SECONDS

        while True:
            url = random.choice(site.members).url
            connection = self.connections.setdefault(url, Connection(url, tls=site.tls))
            answer = connection.ask(method, path, None if body is None else json.dumps(body), headers)
            if answer.ok or (answer.status == 404 and method in ("GET", "DELETE")):
                return answer.json() if answer.ok and answer.body else None

            may_retry = self.may_retry and (answer.status >= 500 or not answer.arrived)
            require(may_retry and time.monotonic() < deadline, f"{site.name}: {method} {path}: {answer}")
            self.sums_unknown += path == "/sums/all"
            time.sleep(0.1)

    def step(self) -> None:
        site, name = self.site, f"{self.name}-{next(self.serials)}"
        message = self.ask(site, "POST", f"/chat/users/{name}/messages", {"text": name}, keyed=True)
        self.ask(site, "POST", "/chat/users/all/messages", {"text": name}, keyed=True)
        self.ask(site, "PUT", f"/buckets/b/keys/{name}", name)
        self.ask(site, "PUT", "/buckets/b/keys/all", name)
        self.ask(site, "POST", "/solr/books/update", [{"id": name, "title_t": "dune"}])
        self.ask(site, "POST", f"/lists/{name}", 7)
        self.ask(site, "POST", "/sums/all", 1)
        self.ask(site, "POST", f"/sums/{name}/report")
        for datatype in DATATYPES:
            special = {"counter": 1, "map": {"update": {"all_counter": 1, "last_register": name}}}
            for key in ("all", name):
                self.ask(site, "POST", path_of(datatype, key), special.get(datatype, {"add": name}), keyed=True)

        self.names[name] = random.random() < 0.6
        if self.names[name]:
            return
        self.ask(site, "DELETE", f"/chat/users/{name}/messages?through={message['id']}")
        self.ask(site, "DELETE", f"/buckets/b/keys/{name}")
        self.ask(site, "POST", "/solr/books/update", {"delete": {"id": name}})
        self.ask(site, "DELETE", f"/lists/{name}")
        context = self.ask(site, "GET", path_of("set", "all"))["context"]
        self.ask(site, "POST", path_of("set", "all"), {"remove": name, "context": context}, keyed=True)
        for datatype in DATATYPES:
            self.ask(site, "DELETE", f"/types/{datatype}/buckets/d/keys/{name}")


def path_of(datatype: str, key: str) -> str:
    return f"/types/{datatype}/buckets/d/datatypes/{key}"


def load(clients: list[Client], may_retry: bool) -> Load[None]:
    for client in clients:
        client.may_retry = may_retry
        client.connections.clear()
    return repeating([client.step for client in clients], 0.2)


def check(site: Site, clients: list[Client]) -> list[str]:
    """Compares a cluster with what was acknowledged, and returns its export."""
    names = {name: is_kept for client in clients for name, is_kept in client.names.items()}
    kept = sorted(name for name in names if names[name])
    require(0 < len(kept) < len(names), "too little was written")
    exported = sorted(site.run("export").splitlines())
    lines = list(map(json.loads, exported))
    reader = Client("reader", site, clients[0].token)

    def get(path: str) -> Any:
        return reader.ask(site, "GET", path)

    def same(what: str, found: list[str], expected: list[str]) -> None:
        require(sorted(found) == sorted(expected), f"{site.name}: {what} differ in {set(found) ^ set(expected)}")

    same("messages", [line["text"] for line in lines if line["module"] == "chat"], kept + list(names))
    same("documents", [line["document"]["id"] for line in lines if line["module"] == "search"], kept)
    for bucket_type in (None, *DATATYPES):
        keys = [line["key"] for line in lines if line["module"] == "kv" and line.get("type") == bucket_type]
        same(f"the keys of {bucket_type}", keys, [*kept, "all"])
    same("the members of the set", get(path_of("set", "all"))["value"], kept)
    same("the members of the gset", get(path_of("gset", "all"))["value"], list(names))
    same("lists", [name for name in names if get(f"/lists/{name}")], kept)

    counts = [get(path_of("counter", "all"))["value"], get(path_of("map", "all"))["value"]["all_counter"]]
    require(counts == [len(names)] * 2, f"{site.name} counts {counts}, not {len(names)}")
    require(abs(get(path_of("hll", "all"))["value"] - len(names)) <= 2 + len(names) / 20, "the hll is wrong")
    total, unknown = get("/sums/all"), sum(client.sums_unknown for client in clients)
    require(len(names) <= total <= len(names) + unknown, f"{site.name} sums up {total}, not {len(names)}")

    search = "/solr/books/select?q=title_t:dune&fl=id&rows=10000"
    until("a search finds all", lambda: sorted(found["id"] for found in get(search)["response"]["docs"]) == kept)
    return [*exported, str(total)]


def check_effects(drill: Drill, clients: list[Client], may_repeat: bool) -> None:
    names = {name for client in clients for name in client.names}
    until("all effects have run", lambda: set(drill.reports.read_text().split()) == names)
    repeated = [name for name, runs in Counter(drill.reports.read_text().split()).items() if runs > 1]
    require(may_repeat or not repeated, f"effects ran twice: {repeated}")
    say(f"{len(names)} effects have run, {len(repeated)} of them twice")


def carry(devices: list[int], cuts: list[Event]) -> None:
    """Passes packets between two devices. A cut drops the connections that one side opens."""
    under_way: deque[tuple[float, int, bytes]] = deque()
    while True:
        pause = max(0, under_way[0][0] - time.monotonic()) if under_way else None
        for device in select.select(devices, [], [], pause)[0]:
            side, packet = devices.index(device), os.read(device, 2048)
            is_cut = cuts[side].is_set() and packet[22:24] == PORT.to_bytes(2, "big")
            if not is_cut and random.random() >= LOSS:
                under_way.append((time.monotonic() + DELAY_SECONDS, devices[1 - side], packet))
        while under_way and under_way[0][0] <= time.monotonic():
            os.write(*under_way.popleft()[1:])


def far_apart(drill: Drill) -> tuple[list[tuple[str, str]], list[Event]]:
    """Makes two namespaces that this process reaches directly, and that reach each other through `carry`."""
    places = [(f"198.{18 + side}.{os.getpid() % 256}", f"rw{os.getpid()}-{side}") for side in (0, 1)]
    devices = []
    for (network, name), (other, _) in zip(places, reversed(places), strict=True):
        ip(f"netns add {name}")
        drill.callback(ip, f"netns delete {name}")
        ip(f"link add name {name} type veth peer name near netns {name}")
        ip(f"address add {network}.254/24 dev {name}")
        ip(f"link set {name} up")

        devices.append(os.open("/dev/net/tun", os.O_RDWR))
        drill.callback(os.close, devices[-1])
        set_interface, bare_packets = 0x400454CA, 0x1001
        fcntl.ioctl(devices[-1], set_interface, struct.pack("16sH22x", f"{name}f".encode(), bare_packets))
        ip(f"link set {name}f netns {name}")

        for number in range(1, 5):
            ip(f"-n {name} address add {network}.{number}/24 dev near")
        for device in ("lo", "near", f"{name}f"):
            ip(f"-n {name} link set {device} up")
        ip(f"-n {name} route add {other}.0/24 dev {name}f")

    context = multiprocessing.get_context("fork")
    cuts = [context.Event(), context.Event()]
    carrier = context.Process(target=carry, args=(devices, cuts))
    carrier.start()
    drill.callback(carrier.kill)
    return places, cuts


def sites(drill: Drill) -> None:
    places, cuts = far_apart(drill)
    east, west = Site(drill, "east", 12, *places[0]), Site(drill, "west", 30, *places[1])
    token = east.define()
    east.link(west)
    west.link(east)
    east.copy_users(west)
    clients = [Client(f"c{number}", (east, west)[number % 2], token) for number in range(CLIENTS)]

    def check_both(has_faults: bool) -> None:
        east.wait("west")
        west.wait("east")
        require(check(east, clients) == check(west, clients), "the exports differ")
        say(f"both have all of {sum(client.requests for client in clients)} requests, and equal exports")
        check_effects(drill, clients, has_faults)

    with load(clients, may_retry=False):
        drill.pause()
        say(f"linked, with a lag of {max(module['lag_ms'] for module in east.modules())} ms")
        west.run("replication", "take-jobs")
        drill.pause()
    check_both(has_faults=False)

    with load(clients, may_retry=True):
        for cut, site in zip(cuts, (east, west), strict=True):
            cut.set()
            drill.pause()
            site.members[1].kill()
            drill.pause()
            site.members[1].start()
            say(f"the link of {site.name} is cut: {Counter(module['state'] for module in site.modules())}")

        for cut, site in zip(cuts, (west, east), strict=True):
            cut.clear()
            drill.pause()
            site.members[2].kill()
            drill.pause()
            site.members[2].start()

        east.spare.start()
        east.first.commit(1)
        east.members.append(east.spare)
        say("the cuts are over, and a node joins")
        drill.pause()
    east.first.wait_settled()
    check_both(has_faults=True)

    def is_silent() -> bool:
        before = [module["bytes_sent"] for module in east.modules() + west.modules()]
        time.sleep(20)
        return before == [module["bytes_sent"] for module in east.modules() + west.modules()]

    until("the links fall silent", is_silent)
    say("the links are silent")


def move(drill: Drill) -> None:
    old, new = Site(drill, "old", 12), Site(drill, "new", 120)
    token = old.define()
    clients = [Client(f"c{number}", old, token) for number in range(CLIENTS)]

    add = ["replication", "add", "new", new.first.url, "--authority"]
    old.refuses("certificate", *add, old.authority, "--token-file", str(new.token_file))
    old.refuses("the token in --token-file is wrong", *add, new.authority, "--token-file", str(old.token_file))

    with load(clients, may_retry=False):
        drill.pause()
        old.link(new)
        new.link(old)
        old.copy_users(new)
        old.wait("new")
        say(old.run("replication", "compare", "new").strip())

        for client in clients:
            client.site = new
            time.sleep(drill.seconds / CLIENTS)
        # A client ends its step at the old cluster first.
        steps = [(client, len(client.names)) for client in clients]
        until("all clients have moved", lambda: all(len(client.names) > count + 1 for client, count in steps))

        new.run("replication", "take-jobs")
        old.wait("new")
        old.run("replication", "remove", "new")
        new.run("replication", "remove", "old")
        for node in old.members:
            node.kill()
        drill.pause()

    check(new, clients)
    check_effects(drill, clients, may_repeat=False)
    say(f"none of {sum(client.requests for client in clients)} requests has failed, and nothing is lost")


def check_foreign_table_is_refused(drill: Drill) -> None:
    database = drill.directory / "foreign.db"
    with closing(sqlite3.connect(database)) as connection:
        connection.executescript("create table objects (key, name, size, owner); insert into objects values ('a', 1, 2, 3)")
    before = database.read_bytes()

    command = [sys.executable, str(SQLITE_EXAMPLE), "b", str(database), "--port", "0"]
    printed = subprocess.run(command, capture_output=True, text=True, timeout=30, check=False).stderr
    require("has not created: objects" in printed and database.read_bytes() == before, f"a foreign table is used: {printed}")


def stream(drill: Drill) -> None:
    check_foreign_table_is_refused(drill)

    site = Site(drill, "site", 12)
    token = site.define()
    clients = [Client(f"c{number}", site, token) for number in range(CLIENTS)]

    database, login = str(drill.directory / "b.db"), ["--token-file", str(site.token_file)]
    example = [sys.executable, str(SQLITE_EXAMPLE), "b", database]
    example += [*login, "--host", f"{site.network}.4", "--port", str(PORT)]
    example += ["--tls", *(str(site.certificates / site.spare.name / file) for file in ("certificate.pem", "key.pem"))]
    receiver = drill.spawn(example, drill.directory / "receiver.log")

    with load(clients, may_retry=True):
        drill.pause()
        site.run("replication", "add", "sqlite", site.spare.url, "--stream", "--authority", site.authority, *login)
        for node in site.members[1:]:
            drill.pause()
            receiver.kill()
            drill.pause()
            node.kill()
            receiver = drill.spawn(example, drill.directory / "receiver.log")
            drill.pause()
            node.start()
    site.wait("sqlite")

    with closing(sqlite3.connect(database)) as connection:
        rows = sorted(connection.execute("select key, value from objects"))
    lines = map(json.loads, check(site, clients)[:-1])
    objects = sorted((line["key"], line["value"]) for line in lines if line.get("bucket") == "b")
    require(rows == objects, f"the table differs from the bucket in {set(rows) ^ set(objects)}")
    say(f"the table has the {len(rows)} objects of the bucket")


def main() -> None:
    drills = {drill.__name__: drill for drill in (sites, move, stream)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program")
    parser.add_argument("drill", nargs="+", choices=drills)
    parser.add_argument("--seconds", type=float, default=10, help="the time between two steps")
    options = parser.parse_args()

    for name in options.drill:
        say(name)
        with Drill(options.program, options.seconds) as drill:
            drills[name](drill)


if __name__ == "__main__":
    main()
