#!/usr/bin/env python3
"""Destroys clusters with all kinds of modules, and brings them back as docs/disaster-recovery.md says.

The program is tests/process/two_modules.rs with the features entities and s3. The archive is in a real S3 server.
The last case needs root, for its network namespaces.
"""

import argparse
import collections
import contextlib
import functools
import itertools
import json
import shutil
import signal
import ssl
import subprocess
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from archive import utc
from network import Network, cut_off
from nodes import (
    Failure,
    Load,
    Node,
    Testbed,
    form,
    kill_all,
    repeating,
    require,
    start_all,
    wait_until,
)
from s3_server import BUCKET, SERVERS, Proxy, Server, error

NAMES = itertools.count()
MERGING = ["chat", "kv", "search", "sums", "lists"]
LOSS_SECONDS_MAX = 10
AWAIT = {"RINGWORK__CLUSTER__AWAIT_RESTORE": "true"}


class Site:
    """A cluster and its backup service. A secured one has the secret and the variables that `deploy` writes."""

    def __init__(self, case: "Case", size: int, has_entities: bool, is_secured: bool, variables: dict[str, str]) -> None:
        self.case = case
        self.name = f"site{next(NAMES)}"
        testbed = case.testbed
        self.home = testbed.directory / self.name
        self.home.mkdir()
        self.nodes = [Node(testbed, f"{self.name}n{number}", ["cluster.ring_size=9"]) for number in range(size)]
        self.first = self.nodes[0]
        self.service_variables = dict(testbed.environment)

        for node in self.nodes:
            node.environment |= {"HAS_ENTITIES": "yes"} if has_entities else {}
            node.own_environment = variables | {"REPORTS": str(case.reports)}
        case.cleanup.callback(lambda: kill_all([node for node in self.nodes if node.starts]))
        if is_secured:
            self.deploy()
        else:
            form(self.nodes)

    def deploy(self) -> None:
        command = [self.first.program, "deploy", "compose", "--backup", self.case.address]
        subprocess.run(command, cwd=self.home, env=self.first.environment, check=True, stdout=subprocess.DEVNULL)
        secret = self.home / "deploy/secret"

        # The service gets the bucket's keys only from the file.
        lines = (self.home / "deploy/secret-s3.env").read_text().split()
        self.service_variables = {name: value for name, value in self.service_variables.items() if not name.startswith("AWS_")}
        self.service_variables |= dict(line.split("=", 1) for line in lines)
        (self.home / "trusted").mkdir()
        shutil.copy(secret / "authority.pem", self.home / "trusted")
        self.service_variables |= {"RINGWORK_CERTIFICATES": str(self.home / "trusted"), "RINGWORK_LOGIN_FILE": str(secret / "backup-token")}

        seeds = ",".join(node.cluster for node in self.nodes)
        for node in self.nodes:
            node.settings += ["cluster.automatic=true", f"cluster.seeds={seeds}", "security.required=true", f"security.secret={secret}"]
            node.environment["RINGWORK_CERTIFICATES"] = str(secret)
            node.url = f"https://{node.http}"
            node.tls = ssl.create_default_context(cafile=secret / "authority.pem")
        start_all(self.nodes)
        self.first.wait_settled()

    def follow(self, *options: str) -> None:
        self.log = self.case.testbed.directory / f"{self.name}-service{next(NAMES)}.log"
        command = [self.first.program, "backup", self.case.address, "--follow", "--node", ",".join(node.url for node in self.nodes), *options]
        self.service = self.case.testbed.spawn(command, self.log, env=self.service_variables)
        self.case.cleanup.callback(self.service.kill)

    def stop_service(self) -> None:
        self.service.kill()
        self.service.wait()

    def next_second(self) -> str:
        """Waits until the archive has all modules up to a second that has not begun yet, and returns that."""
        second = int(time.time()) + 1
        login = {"authorization": f"Bearer {path.read_text()}"} if (path := self.home / "deploy/secret/monitor-token").exists() else {}

        def has_it() -> bool:
            require(self.service.poll() is None, f"the service has ended: {self.log.read_text()}")
            asked = time.time()
            lag = self.first.must("GET", "/admin/archive", None, login).json()["lag_seconds"]
            return lag is not None and asked - lag - 1 > second and any(end > utc(second) for _, end in self.case.covered(self.first))

        wait_until("the archive has caught up", has_it, 90, 0.2)

        # That second may have passed before the full backup was finished.
        is_covered = any(start <= utc(second) <= end for start, end in self.case.covered(self.first))
        return utc(second) if is_covered else self.next_second()

    def destroy(self) -> None:
        self.service.kill()
        kill_all(self.nodes)
        self.service.wait()
        for folder in self.home, *(node.data for node in self.nodes):
            shutil.rmtree(folder)

    def full_backups(self) -> int:
        return self.log.read_text().count(": full, ")


class Case:
    def __init__(self, testbed: Testbed, proxy: Proxy) -> None:
        self.testbed = testbed
        self.proxy = proxy
        self.address = f"s3://{BUCKET}/case{next(NAMES)}"
        self.reports = testbed.directory / f"reports{next(NAMES)}"
        self.reports.touch()
        self.cleanup = contextlib.ExitStack()

    def site(self, size: int = 1, has_entities: bool = False, is_secured: bool = False, awaits_restore: bool = False) -> Site:
        return Site(self, size, has_entities, is_secured, AWAIT if awaits_restore else {})

    def covered(self, node: Node) -> list[list[str]]:
        done = node.attempt("backup", self.address, "--list", "--json")
        return [] if done.returncode else [span for offer in json.loads(done.stdout)["clusters"] for span in offer["archive"] or []]


def write(node: Node, module: str, key: str, login: dict[str, str] | None = None) -> bool:
    method, path, body = {
        "chat": ("POST", f"/chat/users/{key}/messages", {"text": key}),
        "kv": ("PUT", f"/types/notes/buckets/b/keys/{key}", {"name": key}),
        "search": ("POST", "/solr/books/update", [{"id": key}]),
        "tallies": ("POST", f"/tallies/{key}/add", {"number": 7}),
    }.get(module, ("POST", f"/{module}/{key}", 7))
    return node.ask(method, path, body, login).ok


def delete(node: Node, module: str, key: str, login: dict[str, str] | None = None) -> bool:
    if module == "chat":
        page = node.ask("GET", f"/chat/users/{key}/messages", None, login)
        return page.ok and node.ask("DELETE", f"/chat/users/{key}/messages?through={page.json()['messages'][-1]['id']}", None, login).ok
    method, path, body = {
        "kv": ("DELETE", f"/types/notes/buckets/b/keys/{key}", None),
        "search": ("POST", "/solr/books/update", {"delete": key}),
        "tallies": ("POST", f"/tallies/{key}/clear", {}),
    }.get(module, ("DELETE", f"/{module}/{key}", None))
    return node.ask(method, path, body, login).ok


def has(node: Node, module: str, key: str, login: dict[str, str] | None = None) -> bool:
    path = {
        "chat": f"/chat/users/{key}/messages",
        "kv": f"/types/notes/buckets/b/keys/{key}",
        "search": f"/solr/books/get?id={key}",
        "tallies": f"/tallies/{key}/show",
    }.get(module, f"/{module}/{key}")
    answer = node.ask("GET", path, None, login)
    require(answer.ok or (module, answer.status) == ("kv", 404), f"{path}: {answer}")
    if module == "kv":
        return answer.ok
    return bool(answer.json()[field] if (field := {"chat": "messages", "search": "doc"}.get(module)) else answer.json())


def define(node: Node) -> None:
    node.run("bucket-type", "create", "notes", "--activate")
    node.run("search", "index", "create", "books")


def write_all(node: Node, key: str, modules: Sequence[str] = MERGING) -> None:
    for module in modules:
        wait_until(f"{module} takes {key}", lambda: write(node, module, key), 30, 0.2)  # noqa: B023


def expect(node: Node, modules: Sequence[str] = MERGING, **keys: bool) -> None:
    wrong = [f"{module}/{key}" for module in modules for key, exists in keys.items() if has(node, module, key) != exists]
    require(not wrong, f"these are not as they were: {wrong}")


def says(node: Node, words: list[str], text: str, code: int = 0) -> None:
    done = node.attempt(*words)
    require(done.returncode == code and text in done.stdout + done.stderr, f"expected {text!r} and {code}: {done}")


def add_user(node: Node, name: str) -> dict[str, str]:
    token = json.loads(node.run("user", "add", name, "--role", "admin", "--token", "--json"))["token"]
    return {"authorization": f"Bearer {token}"}


class Clients:
    """One for each module. It writes new keys, and deletes every third one."""

    def __init__(self, site: Site, modules: Sequence[str], login: dict[str, str] | None = None) -> None:
        self.site = site
        self.modules = modules
        self.login = login
        self.ended = threading.Event()
        # By module and key: whether it exists, and since when that is acknowledged.
        self.known: dict[tuple[str, str], tuple[bool, float]] = {}

    def load(self) -> Load[None]:
        return repeating([functools.partial(self.step, module) for module in self.modules], 0.02, self.ended)

    def step(self, module: str) -> None:
        number = next(NAMES)
        key = f"key{number}"
        node = self.site.nodes[number % len(self.site.nodes)]
        if not write(node, module, key, self.login):
            return
        if number % 3:
            self.known[module, key] = (True, time.time())
        elif delete(node, module, key, self.login):
            self.known[module, key] = (False, time.time())

    def oldest_loss(self, node: Node) -> dict[str, float]:
        """By module, when the first change was acknowledged that the node lacks."""
        require({module for module, _ in self.known} == set(self.modules), "a module has taken no write")
        oldest: dict[str, float] = {}
        for (module, key), (exists, since) in self.known.items():
            if has(node, module, key, self.login) != exists:
                oldest.setdefault(module, since)
        return oldest


def a_lost_site(case: Case) -> None:
    old = case.site(3, has_entities=True, is_secured=True)
    old.follow()
    old.next_second()

    # All of this is later than the full backup.
    define(old.first)
    keeper, leaver = (add_user(old.first, name) for name in ("keeper", "leaver"))
    clients = Clients(old, [*MERGING, "tallies"], keeper)
    with clients.load() as load:
        load.go_on(2)
        old.first.run("user", "remove", "leaver")
        load.go_on(LOSS_SECONDS_MAX)
        require(old.full_backups() == 1, old.log.read_text())
        destroyed = time.time()
        old.destroy()

    new = case.site(3, has_entities=True, is_secured=True, awaits_restore=True)
    narrow = new.home / "narrow-token"
    narrow.write_text(json.loads(new.first.run("user", "add", "narrow", "--token", "--json"))["token"])
    new.first.run("user", "grant", "narrow", "admin.backup")
    new.service_variables["RINGWORK_LOGIN_FILE"] = str(narrow)
    new.follow()
    early = add_user(new.first, "early")
    for module, node in itertools.product(clients.modules, new.nodes):
        require(not write(node, module, "early", early), f"{module} serves before the restore")
    require(new.first.ask("GET", "/chat/users/ann/messages", None, early).json()["code"] == "restoring", "no reason is given")
    says(new.first, ["doctor"], "cluster.await_restore", 1)

    print(new.first.run("restore", case.address), end="")
    lost_seconds = {module: round(destroyed - since, 1) for module, since in clients.oldest_loss(new.first).items()}
    print(f"of {len(clients.known)} keys, the oldest lost change was so many seconds before the end: {lost_seconds}")
    require(all(seconds <= LOSS_SECONDS_MAX for seconds in lost_seconds.values()), "too much is lost")
    require(new.first.ask("GET", "/admin/status", None, leaver).status == 401, "a removed user has returned")

    # The same service carries on, so that a second disaster loses nothing of the new cluster.
    require(all(write(new.first, module, "later", keeper) for module in clients.modules), "the cluster does not serve")
    new.next_second()
    new.destroy()
    third = case.site(has_entities=True)
    third.first.run("restore", case.address)
    expect(third.first, clients.modules, later=True, early=False)
    require(clients.oldest_loss(third.first).keys() == lost_seconds.keys(), "the second restore differs")


def a_point_in_time(case: Case) -> None:
    site = case.site()
    node = site.first
    define(node)
    write_all(node, "deleted")
    site.follow("--interval", "200ms")
    site.next_second()

    write_all(node, "kept")
    require(all(delete(node, module, "deleted") for module in MERGING), "a deletion has failed")
    node.must("POST", "/sums/kept/report")
    wait_until("the effect has run", case.reports.read_text)
    time.sleep(1)
    before = site.next_second()

    write_all(node, "accident")
    require(all(delete(node, module, "kept") for module in MERGING), "a deletion has failed")
    node.run("search", "index", "delete", "books")
    site.next_second()

    copy = case.site().first
    says(copy, ["restore", case.address, "--at", before], "the cluster serves")
    expect(copy, kept=True, deleted=False, accident=False)
    exported = sorted(node.run("export", "--from", case.address, "--at", before).splitlines())
    require(exported == sorted(copy.run("export").splitlines()) and len(exported) == 3, f"the export has {exported}")

    node.run("restore", case.address, "--undelete", "--at", before)
    expect(node, kept=True, deleted=False)
    node.run("restore", case.address, "--rollback", "--at", before, "--yes", *(f"--only=module:{module}" for module in MERGING))
    expect(node, kept=True, deleted=False, accident=False)
    require(case.reports.read_text() == "kept\n", "an effect has run again")


def faults_need_no_full_backup(case: Case) -> None:
    site = case.site(3)
    define(site.first)
    site.follow("--interval", "200ms")
    site.next_second()

    clients = Clients(site, MERGING)
    with clients.load():
        site.nodes[1].kill()
        site.next_second()
        site.nodes[1].start()
        site.next_second()
        with site.nodes[2].paused():
            site.next_second()

        site.stop_service()
        time.sleep(1)
        kill_all(site.nodes)
        start_all(site.nodes)
        time.sleep(1)
    site.follow("--interval", "200ms")
    site.first.wait_settled()
    site.next_second()
    require(not site.full_backups(), site.log.read_text())

    site.destroy()
    copy = case.site().first
    copy.run("restore", case.address)
    require(not (lost := clients.oldest_loss(copy)), f"{list(lost)} lack acknowledged changes")


def more_changes_than_the_nodes_remember(case: Case) -> None:
    site = case.site()
    site.follow("--interval", "200ms")
    site.next_second()
    site.stop_service()

    count = 60_000
    for _ in range(count // 1000):
        require(not site.first.must("POST", "/chat/messages", {"messages": [{"user": "ann", "text": "x"}] * 1000}).json()["failed"], "a send has failed")
    site.follow("--interval", "200ms")
    site.next_second()

    require("may lack writes since" in site.log.read_text() and site.full_backups() == 1, site.log.read_text())
    require(len(site.first.run("export", "--from", case.address).splitlines()) == count, "the archive lacks messages")


def items_larger_than_a_step(case: Case) -> None:
    site = case.site(3)
    site.follow("--interval", "200ms")
    site.next_second()

    values = {f"key{size}": str(size) * (size << 20) for size in (3, 5, 7)}
    for key, value in values.items():
        site.first.must("PUT", f"/buckets/b/keys/{key}?w=all", value, {"content-type": "text/plain"})
    site.next_second()

    lines = map(json.loads, site.first.run("export", "--from", case.address).splitlines())
    require({line["key"]: line["value"] for line in lines} == values and site.full_backups() == 1, "a large value is lost")


def a_copy_does_not_continue_the_archive(case: Case) -> None:
    production = case.site()
    write_all(production.first, "real", ["chat"])
    production.follow("--interval", "200ms")
    production.next_second()

    rehearsal = case.site(awaits_restore=True).first
    rehearsal.run("restore", case.address)
    production.next_second()
    production.stop_service()
    says(rehearsal, ["backup", case.address, "--follow"], "another one has written to it since", 1)

    staging = case.site().first
    staging.run("restore", case.address)
    says(staging, ["backup", case.address, "--follow"], "is of another cluster", 1)

    production.follow()
    production.next_second()
    says(production.first, ["backup", f"{case.address}-second", "--follow"], "another archive follows", 1)
    production.stop_service()
    production.first.run("backup", case.address, "--stop")
    says(production.first, ["doctor", "--production"], "the cluster has no archive", 1)


def an_interrupted_restore(case: Case) -> None:
    old = case.site()
    define(old.first)
    write_all(old.first, "real")
    old.follow("--interval", "200ms")
    earlier = old.next_second()
    old.next_second()
    old.destroy()
    source = case.address

    # Without the setting, and with a service that has begun an archive of its own.
    case.address += "-new"
    new = case.site()
    new.follow("--interval", "200ms")
    new.next_second()

    def kill_before_the_last_module(request: Any) -> None:
        if "/sums-" in request.path and new.first.json("/admin/archive")["is_restoring"]:
            restore.kill()

    case.proxy.rule = kill_before_the_last_module
    restore = new.first.launch("restore", source, stderr=subprocess.DEVNULL)
    require(restore.wait(60) < 0, "the restore was not interrupted")
    case.proxy.rule = lambda _: None

    new.first.kill()
    new.first.start()
    require(new.first.ask("GET", "/chat/users/real/messages").status == 503, "half a restore is served")
    says(new.first, ["backup", f"{source}-plain"], "when its restore is complete", 1)
    wait_until("the service has noticed", lambda: "a restore has begun" in new.log.read_text())
    require(not new.first.run("export", "--from", case.address), "half a restore is archived")

    says(new.first, ["restore", source, "--at", earlier], "an interrupted restore has left", 1)
    new.first.run("restore", source)
    expect(new.first, real=True)
    new.next_second()
    require(len(new.first.run("export", "--from", case.address).splitlines()) == 3, "the archive does not go on")


def a_program_without_a_module(case: Case) -> None:
    old = case.site(has_entities=True)
    old.follow("--interval", "200ms")
    old.next_second()
    write_all(old.first, "real", ["chat", "sums", "tallies"])
    old.next_second()
    old.destroy()

    whole, part = (case.site(awaits_restore=True).first for _ in range(2))
    says(whole, ["restore", case.address], "leave it out with --as-is", 1)
    says(whole, ["restore", case.address, "--as-is"], "entities is left out")
    expect(whole, ["chat", "sums"], real=True)

    says(part, ["restore", case.address, "--only", "module:sums"], "goes on refusing")
    require(not write(part, "chat", "early"), "a part has opened the cluster")
    part.run("restore", case.address, "--only", "module:chat", "--as-is")
    expect(part, ["chat", "sums"], real=True)

    with_entities = case.site(has_entities=True, awaits_restore=True).first
    with_entities.run("restore", case.address, "--only", "module:entities", "--only", "module:chat", "--as-is")
    expect(with_entities, ["chat", "tallies"], real=True)


def entities_come_and_fail(case: Case) -> None:
    site = case.site(3)
    site.follow("--interval", "200ms")
    site.next_second()

    for node in site.nodes:
        node.stop()
        node.environment["HAS_ENTITIES"] = "yes"
        node.start()
    write_all(site.first, "new", ["tallies"])
    site.next_second()
    require('"tallies"' in site.first.run("export", "--from", case.address), "the archive has not noticed the entities")

    # The entities have no majority, and chat is always available.
    kill_all(site.nodes[1:])
    write_all(site.first, "alone", ["chat"])
    export = ["export", "--from", case.address, "--only", "module:chat"]
    wait_until("chat is archived", lambda: '"alone"' in site.first.attempt(*export).stdout, 60, 0.5)

    second = int(time.time()) + 1
    wait_until("that second has begun", lambda: time.time() > second)
    start_all(site.nodes[1:])
    site.next_second()
    require('"alone"' in site.first.run(*export, "--at", utc(second)), "a time without the entities lacks the other modules")


def a_successor_without_entities(case: Case) -> None:
    old = case.site(has_entities=True)
    write_all(old.first, "old", ["chat", "tallies"])
    old.follow("--interval", "200ms")
    before = old.next_second()
    old.destroy()

    site = case.site(awaits_restore=True)
    node = site.first
    node.run("restore", case.address, "--as-is")
    site.follow("--interval", "200ms")
    write_all(node, "without", ["chat"])
    site.next_second()
    require('"without"' in node.run("export", "--from", case.address), "the archive has ended with the entities")

    # A cluster whose entities serve is not closed for a restore that has none.
    other = case.site(has_entities=True).first
    write_all(other, "own", ["tallies"])
    require("the cluster serves" not in other.run("restore", case.address), "the entities were refused meanwhile")

    node.stop()
    node.environment["HAS_ENTITIES"] = "yes"
    node.start()
    write_all(node, "new", ["tallies"])
    site.next_second()
    for key, options in ("new", []), ("old", ["--at", before]):
        require(f'"{key}"' in node.run("export", "--from", case.address, "--only", "entity:tallies", *options), f"the {key} entity is lost")


def switch_kv(node: Node, is_on: bool) -> None:
    node.stop()
    node.own_environment["RINGWORK__KV__ENABLED"] = json.dumps(is_on)
    node.start()


def a_module_that_no_full_backup_has(case: Case) -> None:
    site = case.site()
    node = site.first
    switch_kv(node, is_on=False)
    site.follow("--interval", "200ms")
    site.next_second()

    case.proxy.rule = lambda request: error(403, "AccessDenied") if request.method == "PUT" and "backup-" in request.path else None
    case.cleanup.callback(setattr, case.proxy, "rule", lambda _: None)
    switch_kv(node, is_on=True)

    # A write has no mark if it comes before the first step.
    put = functools.partial(node.ask, "PUT", "/buckets/b/keys/late", "value", {"content-type": "text/plain"})
    wait_until("the export has the module", lambda: put().ok and '"late"' in node.run("export", "--from", case.address), 30, 0.5)

    # The module stays in the archive when it is switched off again.
    switch_kv(node, is_on=False)
    wait_until("the service warns", lambda: "no node runs kv" in site.log.read_text())
    copy = case.site().first
    says(copy, ["restore", case.address], "was taken without kv")
    require(copy.must("GET", "/buckets/b/keys/late").text == "value" and site.full_backups() == 1, "the module is not from the segments")

    # When it returns, its feeds know of no change, and only a further full backup has its data.
    case.proxy.rule = lambda _: None
    node.run("backup", case.address, "--full")
    switch_kv(node, is_on=True)
    wait_until("a further full backup", lambda: site.full_backups() == 3, 90)
    require('"late"' in node.run("export", "--from", case.address), "the module has lost its earlier data")


def a_frozen_service_returns(case: Case) -> None:
    site = case.site()
    site.follow("--interval", "200ms")
    site.next_second()

    frozen = site.service
    frozen.send_signal(signal.SIGSTOP)
    site.follow("--interval", "200ms")
    write_all(site.first, "ann", ["chat"])
    site.next_second()

    frozen.send_signal(signal.SIGCONT)
    require(frozen.wait(60) == 1, "two services write the archive")
    site.next_second()
    require(not site.full_backups() and "may lack" not in site.log.read_text(), site.log.read_text())


def the_last_node_has_been_away(case: Case) -> None:
    site = case.site(3)
    away, other, _ = site.nodes
    other.run("user", "add", "leaver")
    site.follow("--interval", "200ms")
    site.next_second()

    away.kill()
    other.run("user", "remove", "leaver")
    site.first = other
    site.next_second()

    kill_all(site.nodes[1:])
    away.spawn()
    export = ["export", "--from", case.address, "--only", "module:chat"]
    wait_until("the service asks the last node", lambda: write(away, "chat", "alone") and '"alone"' in away.attempt(*export).stdout, 60, 0.5)
    time.sleep(1)

    copy = case.site().first
    copy.run("restore", case.address)
    require("leaver" not in copy.run("user", "list"), "a removed user has returned")


def the_asked_node_is_cut_off(case: Case) -> None:
    network = Network(case.testbed)
    first, second, _ = nodes = [network.add(["cluster.ring_size=9"]) for _ in range(3)]
    form(nodes)
    archive = str(case.testbed.directory / "cut-off")
    log = case.testbed.directory / "cut-off.log"
    second.run("user", "add", "leaver")
    case.testbed.spawn([first.program, "backup", archive, "--follow", "--node", ",".join(node.url for node in nodes)], log)
    wait_until("the archive has begun", lambda: ": full, " in log.read_text())

    with cut_off([first]):
        second.run("user", "remove", "leaver")
        wait_until("the majority takes a write", lambda: second.ask("POST", "/chat/users/during/messages?pw=2", {"text": "x"}).ok)
        written = time.monotonic()
        wait_until("the archive has it", lambda: second.json("/admin/archive")["lag_seconds"] + 3 < time.monotonic() - written, 40, 0.5)

        copy = network.add(["cluster.ring_size=9"])
        copy.start()
        copy.run("restore", archive)
    require(has(copy, "chat", "during") and "leaver" not in copy.run("user", "list"), "the archive has the state of the minority")


def orders_beyond_their_limits(case: Case) -> None:
    node = case.site().first
    cluster = node.json("/admin/backup")["cluster"]
    order = {"cluster": cluster, "run": 1, "segment": 0, "until_ms": 0, "needs_backup": True, "cursor": {}}

    for id_bytes, status, limit in (65, 400, "64 bytes"), (4 << 20, 413, str(4 << 20)):
        answer = node.ask("POST", "/admin/backup/archive", order | {"archive": "a" * id_bytes})
        require(answer.status == status and limit in answer.text, f"an id of {id_bytes} bytes: {answer}")
    require(node.json("/admin/archive")["lag_seconds"] is None, "a refused order has begun an archive")
    node.must("POST", "/admin/backup/archive", order | {"archive": "a" * 64})


def an_idle_cluster(case: Case) -> None:
    site = case.site(3)
    write_all(site.first, "ann", ["chat"])
    site.follow("--interval", "200ms")
    site.next_second()
    time.sleep(1)

    paths = collections.Counter[str]()
    case.proxy.rule = lambda request: paths.update(["segments" if ".lz4" in request.path else request.method])
    time.sleep(3)
    case.proxy.rule = lambda _: None
    require(paths["PUT"] and not paths["segments"], f"an idle archive has asked for {paths}")


CASES: list[Callable[[Case], None]] = [
    a_lost_site,
    a_point_in_time,
    faults_need_no_full_backup,
    more_changes_than_the_nodes_remember,
    items_larger_than_a_step,
    a_copy_does_not_continue_the_archive,
    an_interrupted_restore,
    a_program_without_a_module,
    entities_come_and_fail,
    a_successor_without_entities,
    a_module_that_no_full_backup_has,
    a_frozen_service_returns,
    the_last_node_has_been_away,
    orders_beyond_their_limits,
    an_idle_cluster,
    # It is last, because the drill leaves the network of the S3 server for it.
    the_asked_node_is_cut_off,
]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program")
    parser.add_argument("--server", choices=SERVERS, default="garage", help="a program on the PATH")
    parser.add_argument("--only", choices=[case.__name__ for case in CASES], action="append", metavar="CASE")
    parser.add_argument("--directory", type=Path, help="keep the logs here")
    options = parser.parse_args()

    Node.command_seconds = 120
    Node.answer_seconds = 15
    with Testbed(str(Path(options.program).resolve()), options.directory) as testbed:
        proxy = Proxy(Server(testbed, options.server))
        proxy.delay_seconds = 0

        failed = []
        for run in (run for run in CASES if not options.only or run.__name__ in options.only):
            case = Case(testbed, proxy)
            try:
                with case.cleanup:
                    run(case)
                print(f"ok: {run.__name__}", flush=True)
            except (Failure, subprocess.TimeoutExpired) as failure:
                print(f"wrong: {run.__name__}: {failure}", flush=True)
                failed.append(run.__name__)

        require(not failed, ", ".join(failed))


if __name__ == "__main__":
    main()
