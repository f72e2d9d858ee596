#!/usr/bin/env python3
"""What goes wrong around backups and archives, from one table for a directory and for a real S3 server.

`bank` is examples/bank.rs with the feature s3. A proxy adds the faults that only a bucket has.
"""

import argparse
import contextlib
import json
import random
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from archive import NAMES, cluster, states, utc
from nodes import (
    Answer,
    Connection,
    Failure,
    Node,
    Testbed,
    free_address,
    repeating,
    require,
    wait_until,
)
from s3_server import BUCKET, SERVERS, Proxy, Request, Server, error


class Place:
    """An empty directory, and the nodes and services of one case."""

    def __init__(self, server: Server, proxy: Proxy) -> None:
        self.server = server
        self.proxy = proxy
        self.name = f"place{next(NAMES)}"
        self.folder = server.testbed.directory / self.name
        self.address = str(self.folder / "bank")
        self.cleanup = contextlib.ExitStack()
        self.folder.mkdir()

    def add(self, name: str) -> None:
        path = Path(f"{self.address}/{name}")
        (path if name.endswith("/") else path.parent).mkdir(parents=True, exist_ok=True)
        path.touch()

    def has(self, folder: str) -> bool:
        return any(Path(self.address, folder).glob("*.json"))

    def remove(self, folder: str) -> None:
        shutil.rmtree(Path(self.address, folder))

    def node(self, **cents: int) -> Node:
        [node] = cluster(self.server.testbed, 1, 8)
        self.cleanup.callback(node.kill)
        wait_until("entities serve", lambda: node.ask("GET", "/accounts/nobody/balance").ok)
        for key, amount in cents.items():
            deposit(node, key, amount)
        return node

    def serve(self, node: Node, *words: str, **variables: str) -> tuple[subprocess.Popen[Any], Path]:
        log = self.server.testbed.directory / f"service{next(NAMES)}.log"
        service = self.server.testbed.spawn([node.program, *words, "--node", node.url], log, env=node.environment | variables)
        self.cleanup.callback(service.kill)
        return service, log

    def archive(self, node: Node, *options: str) -> subprocess.Popen[Any]:
        service, _ = self.serve(node, "backup", self.address, "--follow", "--interval", "200ms", *options)
        self.next_second(node)
        return service

    def listed(self, node: Node) -> list[Any]:
        done = node.attempt("backup", self.address, "--list", "--json")
        return [] if done.returncode else list(json.loads(done.stdout)["clusters"])

    def next_second(self, node: Node) -> str:
        """Waits until the archive covers a second that has not begun yet, and returns that."""

        def covered() -> list[list[str]]:
            return [span for offer in self.listed(node) for span in offer["archive"] or []]

        wait_until("the archive has begun", covered, 60, 0.2)
        second = utc(int(time.time()) + 1)
        wait_until("the archive goes on", lambda: any(end >= second for _, end in covered()), 60, 0.2)
        return second

    def balances(self, node: Node, *options: str) -> dict[str, int]:
        return {key: state["cents"] for (_, key), state in states(node, "--from", self.address, *options).items()}

    @contextlib.contextmanager
    def ruled(self, rule: Callable[[Request], Answer | None]) -> Iterator[None]:
        self.proxy.rule = rule
        try:
            yield
        finally:
            self.proxy.rule = lambda _: None


class Prefix(Place):
    """The same in a bucket."""

    def __init__(self, server: Server, proxy: Proxy) -> None:
        super().__init__(server, proxy)
        self.prefix = f"{self.name}/bank"
        self.address = f"s3://{BUCKET}/{self.prefix}"

    def add(self, name: str) -> None:
        answer = self.server.ask("PUT", f"{self.prefix}/{name}")
        require(answer.ok, f"the server refuses {name}: {answer}")

    def has(self, folder: str) -> bool:
        return any(name.endswith(".json") for name in self.server.objects(f"{self.prefix}/{folder}/"))

    def remove(self, folder: str) -> None:
        for name in self.server.objects(f"{self.prefix}/{folder}/"):
            require(self.server.ask("DELETE", name).ok, f"the server keeps {name}")


def deposit(node: Node, key: str, cents: int) -> None:
    node.must("POST", f"/accounts/{key}/deposit", {"cents": cents})


def says(node: Node, words: list[str], text: str, code: int = 0) -> None:
    done = node.attempt(*words)
    require(done.returncode == code and text in done.stdout + done.stderr, f"expected {text!r} and {code}: {done}")


def same(found: object, expected: object) -> None:
    require(found == expected, f"{found} instead of {expected}")


def two_clusters_in_one_place(place: Place) -> None:
    production = place.node(real=500)
    staging = place.node(test=7)
    backup = ["backup", place.address]

    production.run(*backup)
    says(staging, backup, "is of another cluster", 1)
    says(staging, [*backup, "--full"], "needs --number")
    deposit(production, "real", 1)
    says(production, backup, "since backup 1")

    new = place.node()
    says(new, ["restore", place.address], "backups of 2 clusters", 1)
    says(new, [*backup, "--verify"], "several clusters")
    same(sorted([one["number"] for one in offer["backups"]] for offer in place.listed(new)), [[1, 3], [2]])
    says(new, ["backup", place.address.removesuffix("/bank"), "--list"], f" in {place.address}:")

    if isinstance(place, Prefix):
        says(new, ["backup", f"s3://{BUCKET}", "--list"], f" in {place.address}:")

    new.run("restore", place.address, "--number", "3")
    same(states(new), states(production))


def a_second_cluster_at_an_archive(place: Place) -> None:
    production = place.node(real=500)
    staging = place.node(test=7)
    service = place.archive(production)

    says(staging, ["backup", place.address, "--full"], "another cluster", 1)
    service.kill()
    service.wait()
    for option in "--follow", "--stop":
        says(staging, ["backup", place.address, option], "another cluster", 1)
    same(place.balances(staging), {"real": 500})


def a_listing_beyond_its_limit(place: Place) -> None:
    node = place.node(ann=5)
    node.run("backup", f"{place.address}/z")
    for number in range(200):
        place.add(f"note{number}")

    listing = ["backup", place.address, "--list"]
    says(node, listing, "error: the search has ended after 200 entries", 1)
    node.run("backup", f"{place.address}/a")
    says(node, listing, "warning: the search has ended after 200 entries")


def an_expired_base(place: Place) -> None:
    node = place.node(ann=5)
    for _ in range(2):
        node.run("backup", place.address)
    place.remove("backup-1")

    says(node, ["backup", place.address], "taking a full backup")
    same([one["restorable"] for one in place.listed(node)[0]["backups"]], [False, True])
    same(place.balances(node), {"ann": 5})


def foreign_files_and_folder_markers(place: Place) -> None:
    node = place.node(ann=5)
    for name in "read me.txt", "/notes.txt", "backup-1/", "archive/", "archive/control/", "archive/000000/", "archive//x", "archive/control//x":
        place.add(name)
    if isinstance(place, Prefix):
        place.add("")

    service = place.archive(node, "--keep", "2s")
    first = min(one["number"] for one in place.listed(node)[0]["backups"])
    place.add(f"backup-{first}//notes.txt")
    deposit(node, "ann", 1)
    wait_until("the first backup is removed", lambda: not place.has(f"backup-{first}"), 60, 0.2)

    place.next_second(node)
    service.kill()
    same(place.balances(node), {"ann": 6})


def a_restore_under_a_running_archive(place: Place) -> None:
    old = place.node(ann=5, bob=6)
    old_place = Place(place.server, place.proxy)
    with old_place.cleanup:
        old_place.archive(old)

    new = place.node()
    service = place.archive(new)
    standby, _ = place.serve(new, "restore", old_place.address, "--follow")
    wait_until("the rows have arrived", lambda: '"cents"' in new.attempt("entities", "show", "accounts", "bob", "--json").stdout, 60, 0.2)

    # The archive has had several steps in which to take them.
    time.sleep(2)
    same(place.balances(new), {})
    require(new.json("/admin/entities")["lags"]["archive_seconds"], "the archive that waits has no lag")

    standby.kill()
    new.run("restore", old_place.address, "--finish", "--as-is")
    place.next_second(new)
    same(place.balances(new), {"ann": 5, "bob": 6})
    require(service.poll() is None, "the service has ended")


def a_removed_user(place: Place) -> None:
    old = place.node(ann=5)
    for name in "keeper", "leaver":
        old.run("user", "add", name, "--role", "admin", "--token")
    service = place.archive(old)
    before = place.next_second(old)

    old.run("user", "remove", "leaver")
    old.run("user", "add", "newcomer", "--role", "reader", "--token")
    for _ in range(2):
        place.next_second(old)
    service.kill()

    def users_after(warned: str, *options: str) -> list[str]:
        new = place.node()
        done = new.attempt("restore", place.address, *options)
        require(not done.returncode, done.stderr)
        require(f"keeper{warned}" in done.stderr, f"the warning is missing: {done.stderr}")
        listed = new.run("user", "list")
        return [name for name in ("keeper", "leaver", "newcomer") if name in listed]

    same(users_after(", newcomer"), ["keeper", "newcomer"])
    same(users_after(", leaver", "--at", before), ["keeper", "leaver"])
    same(users_after(", leaver", "--number", "1"), ["keeper", "leaver"])


def a_user_removed_while_the_service_is_down(place: Place) -> None:
    old = place.node(ann=5)
    old.run("user", "add", "leaver", "--role", "admin", "--token")
    service = place.archive(old)
    service.kill()
    service.wait()

    time.sleep(1)
    removed_at = utc(int(time.time()))
    old.run("user", "remove", "leaver")
    time.sleep(2)
    chosen = utc(int(time.time()))
    place.archive(old)

    warning = place.node().attempt("restore", place.address, "--at", chosen).stderr
    known_until = warning.partition("as they were at ")[2]
    require("leaver" in known_until and known_until < removed_at, f"removed at {removed_at}, but: {warning}")


def an_archive_without_its_base(place: Place) -> None:
    node = place.node(ann=5)
    service = place.archive(node)
    service.kill()
    service.wait()

    place.remove("backup-1")
    same([offer["archive"] for offer in place.listed(node)], [[]])


def a_backup_without_its_manifest(place: Place) -> None:
    assert isinstance(place, Prefix)
    node = place.node(ann=5)
    for _ in range(3):
        node.run("backup", place.address)

    place.server.ask("DELETE", f"{place.prefix}/backup-3/manifest.json")
    says(node, ["backup", place.address, "--verify"], "has lost its manifest", 1)
    says(node, ["export", "--from", place.address], "has lost its manifest", 1)

    # Now it is as an interrupted command leaves it.
    place.server.ask("DELETE", f"{place.prefix}/backup-3/metadata.json")
    says(node, ["export", "--from", place.address], "taking backup 2")
    says(node, ["backup", place.address], "since backup 2")


def a_standby_that_has_caught_up(place: Place) -> None:
    source = place.node(ann=5)
    standby = place.node()
    place.archive(source)
    _, log = place.serve(standby, "restore", place.address, "--follow")
    wait_until("it has caught up", lambda: standby.json("/admin/entities")["lags"]["standby_seconds"] in (0, 1), 60, 0.2)

    with repeating([lambda: deposit(source, "ann", 1)], 0.1) as load:
        load.go_on(1)
        before = log.read_text()
        load.go_on(6)
    same(log.read_text().count("items so far"), before.count("items so far"))


def late_uploads(place: Place) -> None:
    """The first attempts of uploads arrive when all is over, the oldest one last."""
    node = place.node(ann=5)
    held: list[Request] = []

    def hold(request: Request) -> Answer | None:
        is_repeated = any((other.path, other.body) == (request.path, request.body) for other in held)
        if request.method != "PUT" or is_repeated:
            return None
        held.append(request)
        return error(504, "GatewayTimeout")

    def deliver() -> None:
        with contextlib.closing(Connection(place.server.url)) as connection:
            for request in reversed(held):
                connection.must(request.method, request.path, request.body, request.headers)

    with place.ruled(hold):
        node.run("backup", place.address)
    deliver()
    same(place.balances(node), {"ann": 5})

    archived = Prefix(place.server, place.proxy)
    with archived.cleanup:
        with place.ruled(hold):
            archived.archive(node)
        deposit(node, "ann", 1)
        archived.next_second(node)
    deliver()
    same(archived.balances(node), {"ann": 6})
    node.run("backup", archived.address, "--verify")


def errors_that_ask_for_a_repetition(place: Place) -> None:
    node = place.node(ann=5)
    errors = [error(400, "RequestTimeout")] * 4 + [error(409, "OperationAborted")] * 4
    random.shuffle(errors)

    with place.ruled(lambda request: errors.pop() if request.method == "PUT" and errors else None):
        node.run("backup", place.address)
    same(place.balances(node), {"ann": 5})


def object_lock(place: Place) -> None:
    def lock(request: Request) -> Answer | None:
        has_checksum = any(name.lower().startswith("x-amz-checksum-") for name in request.headers)
        return error(400, "InvalidRequest") if request.method == "PUT" and not has_checksum else None

    node = place.node(ann=5)
    with place.ruled(lock):
        node.run("backup", place.address)
    same(place.balances(node), {"ann": 5})


def old_backups_in_cold_storage(place: Place) -> None:
    node = place.node(ann=5)
    node.run("backup", place.address)

    def is_cold(request: Request) -> bool:
        return request.method == "GET" and "/backup-1/" in request.path.partition("?")[0]

    with place.ruled(lambda request: error(403, "InvalidObjectState") if is_cold(request) else None):
        deposit(node, "ann", 1)
        says(node, ["backup", place.address], "full")
        same(place.balances(node), {"ann": 6})


def deletions_that_fail(place: Place) -> None:
    node = place.node(ann=5)
    refused: list[Request] = []

    def refuse(request: Request) -> Answer | None:
        if request.method not in ("DELETE", "POST"):
            return None
        refused.append(request)
        return error(503, "SlowDown")

    with place.ruled(refuse):
        place.archive(node, "--keep", "2s")
        wait_until("the service tries to prune", lambda: refused)
        node.run("backup", place.address, "--full")
        deposit(node, "ann", 1)
        place.next_second(node)
        same(place.balances(node), {"ann": 6})
    wait_until("the first backup is removed", lambda: not place.has("backup-1"), 60, 0.2)


def a_wrong_endpoint(place: Place) -> None:
    _, log = place.serve(place.node(), "backup", place.address, "--list", AWS_ENDPOINT_URL=f"http://{free_address()}")
    wait_until("it warns", lambda: "still trying" in log.read_text(), 60, 0.2)
    require("refused" in log.read_text(), f"the cause is missing: {log.read_text()}")


STORAGES: dict[str, type[Place]] = {"directory": Place, "bucket": Prefix}
CASES: list[tuple[Callable[[Place], None], list[str]]] = [
    (two_clusters_in_one_place, ["directory", "bucket"]),
    (a_second_cluster_at_an_archive, ["directory", "bucket"]),
    (a_listing_beyond_its_limit, ["directory", "bucket"]),
    (an_expired_base, ["directory", "bucket"]),
    (foreign_files_and_folder_markers, ["directory", "bucket"]),
    (a_restore_under_a_running_archive, ["directory", "bucket"]),
    (a_removed_user, ["directory", "bucket"]),
    (a_user_removed_while_the_service_is_down, ["directory", "bucket"]),
    (an_archive_without_its_base, ["directory", "bucket"]),
    (a_standby_that_has_caught_up, ["directory", "bucket"]),
    (a_backup_without_its_manifest, ["bucket"]),
    (late_uploads, ["bucket"]),
    (errors_that_ask_for_a_repetition, ["bucket"]),
    (object_lock, ["bucket"]),
    (old_backups_in_cold_storage, ["bucket"]),
    (deletions_that_fail, ["bucket"]),
    (a_wrong_endpoint, ["bucket"]),
]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("bank")
    parser.add_argument("--server", choices=SERVERS, default="garage", help="a program on the PATH")
    parser.add_argument("--only", choices=[case.__name__ for case, _ in CASES], action="append", metavar="CASE")
    options = parser.parse_args()

    Node.command_seconds = 90
    with Testbed(options.bank) as testbed:
        server = Server(testbed, options.server)
        proxy = Proxy(server)
        proxy.delay_seconds = 0

        failed = []
        for case, storages in CASES:
            for storage in storages if not options.only or case.__name__ in options.only else []:
                name = f"{case.__name__} in a {storage}"
                place = STORAGES[storage](server, proxy)
                try:
                    with place.cleanup:
                        case(place)
                    print(f"ok: {name}", flush=True)
                except (Failure, subprocess.TimeoutExpired) as failure:
                    print(f"wrong: {name}: {failure}", flush=True)
                    failed.append(name)

        require(not failed, ", ".join(failed))


if __name__ == "__main__":
    main()
