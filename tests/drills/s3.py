#!/usr/bin/env python3
"""Backups in a real S3 server, behind a proxy that adds 50 ms, answers 503, cuts transfers, and goes away.

`bank` is examples/bank.rs. Its archive is written under load while writers compete. A standby follows it and is promoted,
and random seconds are restored. With --ringwork, kv, chat and search are backed up and restored, too.
"""

import argparse
import contextlib
import json
import random
import signal
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from archive import Archive, Bank, cluster, states, utc
from nodes import Node, Testbed, kill_all, require, wait_until
from s3_server import BUCKET, READ_FAULTS, SERVERS, WRITE_FAULTS, Proxy, Server

PATIENCE_SECONDS = 180
OBJECTS_IN_A_PAGE = 1000
FAULT_SHARE = 0.05


@contextlib.contextmanager
def step(proxy: Proxy, name: str) -> Iterator[None]:
    """Prints the requests of all commands in that time, with the repeated ones."""
    begun = time.monotonic()
    before = proxy.counted()
    yield

    requests = ", ".join(f"{count} {method}" for method, count in sorted((proxy.counted() - before).items()))
    print(f"{name}: {time.monotonic() - begun:.1f} s; {requests}", flush=True)


class RemoteArchive(Archive):
    def __init__(self, server: Server, nodes: list[Node], prefix: str, *options: str) -> None:
        self.server = server
        self.prefix = prefix
        super().__init__(server.testbed, [node.url for node in nodes], f"s3://{BUCKET}/{prefix}", ("--interval", "100ms", *options))

    def covered(self) -> list[list[str]]:
        """Asks the server itself, so that the drill's waiting is neither slowed nor counted."""
        command = [self.testbed.program, "backup", self.path, "--verify", "--json"]
        with (self.testbed.directory / "verify.log").open("a") as log:
            done = subprocess.run(command, env=self.server.environment, stdout=subprocess.PIPE, stderr=log, check=False)
        return [] if done.returncode else list(json.loads(done.stdout)["archive"])

    def objects(self, start: str = "") -> set[str]:
        return set(self.server.objects(f"{self.prefix}/{start}"))

    def wait_segments(self, count: int = 3) -> None:
        before = self.objects("archive/")

        def has_grown() -> bool:
            require(self.process.poll() is None, "the writer has ended")
            return len(self.objects("archive/") - before) >= count

        wait_until("the archive grows", has_grown, PATIENCE_SECONDS, 0.5)

    def writer(self) -> subprocess.Popen[bytes]:
        return self.serve("backup", self.urls, *self.options)

    @contextlib.contextmanager
    def saying(self, *causes: str) -> Iterator[None]:
        """A writer must name one of these meanwhile."""
        with (self.testbed.directory / "backup.log").open() as log:
            log.read()
            yield
            said = log.read()
        require(any(cause in said for cause in causes), f"no writer has said one of {causes}: {said}")


def count_requests(proxy: Proxy, archive: RemoteArchive) -> None:
    objects = archive.objects()
    before = proxy.counted()
    archive.wait_segments(10)

    segments = len(archive.objects() - objects)
    requests = sorted((proxy.counted() - before).items())
    print("for each segment:", ", ".join(f"{count / segments:.1f} {method}" for method, count in requests))


def compete(proxy: Proxy, archive: RemoteArchive) -> None:
    refused = "another backup is being written"
    replaced = "taken over"

    # A writer that has to repeat its requests may pass for dead.
    proxy.fault_share = 0
    with step(proxy, "a second writer is refused"), archive.saying(refused):
        require(archive.writer().wait(60), "the second writer has reported success")
    proxy.fault_share = FAULT_SHARE

    frozen = archive.process
    frozen.send_signal(signal.SIGSTOP)
    with step(proxy, "two writers compete for the place of a frozen one"), archive.saying(refused, replaced):
        rivals = [archive.writer(), archive.writer()]
        wait_until("one of two writers fails", lambda: any(rival.poll() for rival in rivals), 60, 0.1)
        archive.process = rivals[1] if rivals[0].returncode else rivals[0]
        archive.wait_segments()

    with step(proxy, "the frozen writer continues"), archive.saying(replaced):
        frozen.send_signal(signal.SIGCONT)
        require(frozen.wait(60), "the replaced writer has reported success")
        archive.wait_segments()


def verify_with_pages(proxy: Proxy, archive: RemoteArchive, node: Node) -> None:
    """Other objects fill the first page of the listing, so the backups are only found on the second."""
    command = [node.program, "backup", archive.path, "--verify"]
    expected = subprocess.check_output(command, env=archive.server.environment, text=True)
    with ThreadPoolExecutor(4) as pool:
        answers = pool.map(lambda number: archive.server.ask("PUT", f"{archive.prefix}/a-note-{number}"), range(OBJECTS_IN_A_PAGE))
        require(all(answer.ok for answer in answers), "the server has refused an object")

    before = proxy.later_pages
    found = node.run("backup", archive.path, "--verify")
    require(found == expected, f"it has found\n{found}instead of\n{expected}")
    require(proxy.later_pages > before, "no listing had a second page")


def expire(server: Server, node: Node) -> None:
    """Its prefix is the beginning of the first archive's, which must not lose anything."""
    others = server.objects("sites/east/")
    archive = RemoteArchive(server, [node], "sites/e", "--keep", "2s")
    first = {min(archive.objects("backup-")), min(name for name in archive.objects("archive/") if name.endswith(".lz4"))}
    wait_until(f"{first} are removed", lambda: not first & archive.objects(), PATIENCE_SECONDS, 0.5)

    archive.process.kill()
    require(states(node, "--from", archive.path) == states(node), "the rest of the archive has another state")
    require(server.objects("sites/east/") == others, "another prefix has changed")


class SlowBank(Bank):
    """Leaves the CPU to others: each segment needs only a few calls."""

    def step(self, client: str) -> None:
        super().step(client)
        time.sleep(0.05)


def entities(server: Server, proxy: Proxy, options: argparse.Namespace) -> None:
    east = cluster(server.testbed, 3, 12)
    [west] = cluster(server.testbed, 1, 8)
    bank = SlowBank(east)
    with step(proxy, "the archive begins"):
        archive = RemoteArchive(server, east, "sites/east", "--full-every", "60s")

    with bank.load(options.clients):
        count_requests(proxy, archive)
        standby = archive.serve("restore", [west.url])
        compete(proxy, archive)

        with step(proxy, f"the server is away for {options.away:g} s, and a node is killed"):
            with proxy.away():
                east[0].kill()
                time.sleep(options.away)
            east[0].start()
            archive.wait_segments()

        with step(proxy, "a full backup on request"):
            before = archive.objects("backup-")
            east[1].run("backup", archive.path, "--full")
            require(archive.objects("backup-") - before, "there is no new backup")

        with step(proxy, f"the archive grows beyond {options.objects} objects"):
            while len(archive.objects()) <= options.objects or time.time() < archive.first_second + options.restores:
                archive.wait_segments(10)
            seconds = range(archive.first_second, archive.next_second())

        wait_until("the standby has caught up", lambda: west.json("/admin/entities")["lags"]["standby_seconds"] in (0, 1, 2), 120, 0.3)
        require(standby.poll() is None, "the standby has stopped following")
        kill_all(east)
        killed_at = time.time()
        bank.nodes = []

    archive.process.kill()
    standby.kill()
    with step(proxy, "the standby is promoted"):
        west.run("restore", archive.path, "--finish")
    lost = bank.check(west, killed_at)
    print(f"it lacks {lost:.1f} s; the archive has {len(archive.objects())} objects")
    require(killed_at - lost >= seconds.stop, "the standby lacks calls that the archive has")
    require(len(archive.covered()) == 1, f"the archive is damaged, or has gaps: {archive.covered()}")

    with step(proxy, f"{options.restores} of {len(seconds)} seconds are restored exactly"):
        for at in random.sample(seconds, options.restores):
            [node] = cluster(server.testbed, 1, random.choice([8, 12, 30]))
            node.run("restore", archive.path, "--at", utc(at))
            lost = bank.check(node, at)
            require(not lost, f"{lost} s before {utc(at)} are missing")
            node.kill()

    with step(proxy, f"verify, among {OBJECTS_IN_A_PAGE} other objects"):
        verify_with_pages(proxy, archive, west)
    with step(proxy, "old objects are removed"):
        expire(server, west)


def write_items(node: Node, names: range) -> None:
    lines: list[object] = []
    for name in map(str, names):
        text = random.randbytes(20).hex()
        lines.append({"module": "kv", "bucket": "b", "key": name, "value": text, "content_type": "text/plain"})
        lines.append({"module": "chat", "user": name, "text": text})
        lines.append({"module": "search", "index": "books", "document": {"id": name, "title_t": text}})

    file = node.testbed.directory / "items.jsonl"
    file.write_text("".join(json.dumps(line) + "\n" for line in lines))
    node.run("import", str(file))


def merging_modules(testbed: Testbed, proxy: Proxy) -> None:
    path = f"s3://{BUCKET}/modules"
    [source] = cluster(testbed, 1, 8)
    source.run("search", "index", "create", "books")
    write_items(source, range(50))
    # These need several uploads, and downloads in ranges.
    for number in range(12):
        source.must("PUT", f"/buckets/large/keys/{number}", random.randbytes(1_000_000), {"content-type": "application/octet-stream"})

    def export(node: Node, *options: str) -> list[str]:
        return sorted(node.run("export", *options).splitlines())

    earlier = export(source)
    with step(proxy, "a full backup of kv, chat and search"):
        require("full" in source.run("backup", path), "the first backup is not full")

    write_items(source, range(40, 60))
    source.must("DELETE", "/buckets/b/keys/0")
    expected = export(source)
    with step(proxy, "an incremental backup"):
        require("since backup 1" in source.run("backup", path), "the second backup is not incremental")
    source.kill()

    [target] = cluster(testbed, 1, 12)
    with step(proxy, "verify"):
        target.run("backup", path, "--verify")
    with step(proxy, "two exports"):
        require(export(target, "--from", path, "--number", "1") == earlier, "the full backup has other items")
        require(export(target, "--from", path) == expected, "the incremental backup has other items")
    with step(proxy, "restore"):
        target.run("restore", path)

    require(export(target) == expected, "the restored cluster has other items")
    wait_until("all documents are found", lambda: target.json("/solr/books/select?q=*:*&wt=json")["response"]["numFound"] == 60, 60, 0.2)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("bank")
    parser.add_argument("--server", choices=SERVERS, default="garage", help="a program on the PATH")
    parser.add_argument("--ringwork", metavar="PROGRAM", help="a program with kv, chat and search")
    parser.add_argument("--away", type=float, default=60, metavar="SECONDS")
    parser.add_argument("--objects", type=int, default=1100, help="the archive itself writes more than these")
    parser.add_argument("--restores", type=int, default=20)
    parser.add_argument("--clients", type=int, default=4)
    options = parser.parse_args()

    Node.command_seconds = 2 * PATIENCE_SECONDS
    with Testbed(options.bank, patience=PATIENCE_SECONDS) as testbed:
        server = Server(testbed, options.server)
        proxy = Proxy(server)
        entities(server, proxy, options)

        if options.ringwork:
            testbed.program = options.ringwork
            merging_modules(testbed, proxy)

        print(f"faults: {dict(proxy.faults)}")
        require(set(proxy.faults) == {*WRITE_FAULTS, *READ_FAULTS}, "a kind of fault has not happened")


if __name__ == "__main__":
    main()
