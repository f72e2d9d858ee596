#!/usr/bin/env python3
"""Copies a bank into a real PostgreSQL with examples/to_postgres.py. `bank` is examples/bank.rs.

tables     the example changes no table that it has not created, and continues in those of earlier releases
lines      a scripted export gives the example odd texts, resets, and cuts that break off
transfers  the exporter, the example and nodes are killed under load, and every query must find the same sum
"""

import argparse
import contextlib
import json
import os
import pwd
import random
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.parse
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from archive import ACCOUNTS, OPENING, Archive, Bank, States, cluster, states
from nodes import Failure, Node, Testbed, free_address, require, wait_until

EXAMPLE = Path(__file__).resolve().parents[2] / "examples/to_postgres.py"
ODD_KEY = "o'; drop table mark; -- \"\\u0000\t\n\\.\n\\q\n:x $$ ü🦀"
QUERY_PAUSE_SECONDS = 0.02
MARKS_MIN = 20
RELEASED_TABLES = {
    "entities": "entity text, key text, version bigint, state jsonb, primary key (entity, key)",
    "messages": "id text primary key, sender jsonb, receiver jsonb, method text, arguments jsonb",
    "mark": "mark text, at timestamptz",
}
SUM = """
    select (select sum((state->'cents')::numeric) from entities where key ~ '^[0-9]+$') as stored,
           (select coalesce(sum((arguments->'cents')::numeric), 0) from messages) as under_way,
           mark from mark
"""


def postgres_programs() -> Path:
    for found in [shutil.which("initdb"), *Path("/usr/lib/postgresql").glob("*/bin/initdb")]:
        if found:
            return Path(found).resolve().parent
    raise Failure("PostgreSQL is not installed")


class Postgres:
    """A server on loopback, and one session. The testbed's PG* variables lead to it."""

    def __init__(self, testbed: Testbed) -> None:
        host, port = free_address().split(":")
        password = secrets.token_hex()
        testbed.environment = {name: value for name, value in testbed.environment.items() if not name.startswith("PG")}
        testbed.environment.update(PGHOST=host, PGPORT=port, PGUSER="drill", PGPASSWORD=password, PGDATABASE="postgres")

        home = Path(testbed.enter_context(tempfile.TemporaryDirectory(prefix="drill-postgres-")))
        (home / "password").write_text(password)
        owner: dict[str, Any] = {"cwd": home, "env": testbed.environment}
        if os.geteuid() == 0:
            # PostgreSQL does not run as root.
            nobody = pwd.getpwnam("nobody")
            owner.update(user=nobody.pw_uid, group=nobody.pw_gid, extra_groups=[])
            for path in home, home / "password":
                os.chown(path, nobody.pw_uid, nobody.pw_gid)

        programs = postgres_programs()
        log = testbed.directory / "postgres.log"
        create = [f"{programs}/initdb", "data", "--no-sync", "--no-locale", "--encoding=UTF8"]
        login = ["--username=drill", "--auth=scram-sha-256", "--pwfile=password"]
        require(not testbed.spawn([*create, *login], log, **owner).wait(), "initdb has failed")

        # The testbed would end it with SIGKILL, which leaves its shared memory behind.
        with log.open("a") as output:
            server = subprocess.Popen([f"{programs}/postgres", "-D", "data", "-F", "-h", host, "-k", ""], stderr=output, **owner)
        testbed.callback(server.wait, testbed.patience)
        testbed.callback(server.send_signal, signal.SIGINT)
        wait_until("PostgreSQL is ready", lambda: not testbed.spawn([f"{programs}/pg_isready", "--quiet"]).wait(), 60, 0.1)

        self.psql = testbed.spawn([f"{programs}/psql", "-XqAt", "--set=ON_ERROR_STOP=1"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def rows(self, query: str) -> list[Any]:
        assert self.psql.stdin and self.psql.stdout
        self.psql.stdin.write(f"select coalesce(jsonb_agg(found), '[]') from ({query}) found;\n".encode())
        self.psql.stdin.flush()

        answer = self.psql.stdout.readline()
        require(answer, f"this has failed: {query}")
        return list(json.loads(answer))

    def execute(self, statements: str) -> None:
        assert self.psql.stdin
        self.psql.stdin.write(f"{statements};\n".encode())
        self.rows("select")

    def states(self) -> States:
        return {(row["entity"], row["key"]): row["state"] for row in self.rows("table entities")}

    def mark(self) -> str:
        exists = self.rows("select from pg_tables where tablename = 'mark'")
        return "".join(row["mark"] for row in self.rows("table mark")) if exists else ""

    def wait_unlocked(self) -> None:
        wait_until("the example's session has ended", lambda: not self.rows("select from pg_locks where locktype = 'advisory'"))


class Example:
    """The example, in a process group with its exporter and its psql."""

    def __init__(self, testbed: Testbed, *arguments: str) -> None:
        self.log = testbed.directory / "example.log"
        self.process = testbed.spawn([sys.executable, str(EXAMPLE), *arguments], self.log, process_group=0)
        self.has_ended = False
        testbed.callback(self.end)

    def child(self, word: str) -> int:
        """The process of this group that has that argument."""
        for path in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if os.getpgid(int(path.name)) == self.process.pid and word in (path / "cmdline").read_text().split("\0"):
                    return int(path.name)
        raise Failure(f"the example runs no command with {word}")

    def end(self) -> None:
        if not self.has_ended:
            self.has_ended = True
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)

    def wait_failed(self) -> None:
        require(self.process.wait(60), "the example has reported success")
        self.end()


def tables(testbed: Testbed, database: Postgres) -> None:
    script = testbed.directory / "scripted"
    script.write_text("""#!/bin/sh\necho '{"reset":true}'\necho '{"mark":"new","at":"2027-01-05T09:30:00Z"}'\n""")
    script.chmod(0o755)

    def copy_into(search_path: str) -> str:
        """Returns what the example has printed."""
        testbed.environment["PGOPTIONS"] = f"--search_path={search_path}"
        (testbed.directory / "example.log").write_text("")

        example = Example(testbed, str(script), "archive")
        example.wait_failed()
        database.wait_unlocked()
        return example.log.read_text()

    # Even the same columns do not make a single table the example's.
    for name, columns in RELEASED_TABLES.items():
        for definition in "note text", columns.replace("primary key", "unique"):
            database.execute(f"create table {name} ({definition}); insert into {name} default values")
            before = database.rows(f"table {name}")

            printed = copy_into("public")
            require(database.rows(f"table {name}") == before, f"the user's table {name} has changed")
            require("--search_path=SCHEMA" in printed, f"the refusal names no remedy: {printed}")
            require(len(database.rows("select from pg_tables where schemaname = 'public'")) == 1, "a refused run has left tables")
            database.execute(f"drop table {name}")

    database.execute("create table messages as select 'ticket' as id; create schema copy")
    require("no schema" in copy_into("missing"), "a missing schema is not reported")
    copy_into("copy,public")
    require(database.rows("select mark from copy.mark") == [{"mark": "new"}], "the copy is not in the chosen schema")

    # Release 0.3.0 has created its other two tables beside the user's.
    database.execute("; ".join(f"create table {name} ({RELEASED_TABLES[name]})" for name in ("entities", "mark")))
    copy_into("public")
    require(database.rows("table messages") == [{"id": "ticket"}], "the user's table has changed")

    database.execute(f"drop table messages; create table messages ({RELEASED_TABLES['messages']})")
    database.execute("alter table entities add cents bigint generated always as ((state->>'cents')::bigint) stored")
    copy_into("public")
    require(database.mark() == "new", "the tables of an earlier release are refused")
    print("the tables of others stay as they are")


def lines(testbed: Testbed, database: Postgres) -> None:
    script = testbed.directory / "scripted"
    script.write_text('#!/bin/sh\necho "$@" >"$0.arguments"\nexec cat "$0.lines"\n')
    script.chmod(0o755)

    def feed(*whole: object, rest: str = "") -> None:
        script.with_suffix(".lines").write_text("".join(json.dumps(line, ensure_ascii=False) + "\n" for line in whole) + rest)
        Example(testbed, str(script), "archive").wait_failed()
        database.wait_unlocked()

    def state(key: str, value: object) -> object:
        return {"module": "entities", "entity": "e", "key": key, "version": 1, "state": value}

    def mark(name: str) -> object:
        return {"mark": name, "at": "2027-01-05T09:30:00Z"}

    reset = {"reset": True}
    message = {"module": "entities", "message": "m", "method": "deposit", "arguments": {"cents": 5}}
    expected = {("e", ODD_KEY): {"mark": 2**64 - 1}, ("e", "␀0"): "\\␀0", ("e", "␀␀0"): None}
    feed(reset, state(ODD_KEY, {"mark": 2**64 - 1}), state("\0", "\\\0"), state("␀0", None), message, mark("one"))
    require(database.states() == expected, f"texts have changed: {database.states()}")

    feed(reset, state("a", 1))
    feed(state("a", 1), rest=json.dumps(mark("cut off")))
    feed(state("a", 1), {"unknown": True}, mark("refused"), mark("later"))
    require(database.states() == expected and database.mark() == "one", "a part of a cut was committed")
    require("--after=one" in script.with_suffix(".arguments").read_text(), "the example does not resume")

    feed(state("a", 1), reset, state("b", 1), state("b", 2), mark("two"))
    require(database.states() == {("e", "b"): 2} and not database.rows("table messages"), "a reset has left rows")
    print("odd texts stay data, and only whole cuts are committed")


class Transfers(Bank):
    def step(self, client: str) -> None:
        transfer = {"to": str(random.randrange(ACCOUNTS)), "cents": random.randrange(1, 100)}
        self.insist(f"/accounts/{random.randrange(ACCOUNTS)}/transfer", transfer)


def kill_in_turn(nodes: list[Node]) -> None:
    for node in nodes:
        time.sleep(3)
        node.kill()
        time.sleep(1)
        node.start()


def transfers(testbed: Testbed, database: Postgres, queries: int, clients: int) -> None:
    nodes = cluster(testbed, 3, 12)
    bank = Transfers(nodes)
    for key in "deleted", "untouched":
        bank.insist(f"/accounts/{key}/deposit", {"cents": 1})
    archive = Archive(testbed, [node.url for node in nodes], options=("--interval", "200ms", "--full-every", "10s"))

    def start() -> Example:
        database.wait_unlocked()
        return Example(testbed, testbed.program, archive.path, "--only", "entity:accounts")

    example = start()
    wait_until("the first cut has arrived", database.mark)
    # The transaction that has written this row. It changes if an export begins anew.
    writer = "select xmin::text from entities where key = 'untouched'"
    first_writer = database.rows(writer)

    Example(testbed, testbed.program, archive.path).wait_failed()
    require("another to_postgres.py" in example.log.read_text(), "a second example was not refused")

    seen: list[Any] = []

    def query() -> str:
        require(example.process.poll() is None, "the example has ended by itself")
        [found] = database.rows(SUM)
        require(found["stored"] + found["under_way"] == ACCOUNTS * OPENING, f"the sum is wrong: {found}")
        seen.append(found)
        return str(found["mark"])

    def query_until_next_cut() -> None:
        mark = query()
        wait_until("another cut arrives", lambda: query() != mark, 60, QUERY_PAUSE_SECONDS)

    def marks() -> int:
        return len({found["mark"] for found in seen})

    kills = 0
    with bank.load(clients), ThreadPoolExecutor(1) as pool:
        killing = pool.submit(kill_in_turn, nodes)
        while len(seen) < queries or marks() < MARKS_MIN or kills < 3 or not killing.done():
            for _ in range(random.randint(3, 8)):
                query_until_next_cut()

            victims = [example.child("export"), example.process.pid, example.child("--no-psqlrc")]
            time.sleep(random.uniform(0, 0.2))
            os.kill(victims[kills % len(victims)], signal.SIGKILL)
            example.wait_failed()
            example = start()
            kills += 1
        killing.result()

    with_messages = sum(found["under_way"] > 0 for found in seen)
    print(f"{len(seen)} queries of {marks()} cuts found the same sum, {with_messages} with messages under way; {kills} kills of the copy")
    require(with_messages, "no query has seen a message under way")

    require(("accounts", "deleted") in database.states(), "a key is missing")
    nodes[0].run("entities", "delete", "accounts", "deleted", "--yes")
    bank.insist(f"/accounts/{urllib.parse.quote(ODD_KEY, safe='')}/deposit", {"cents": 7})
    wait_until("all transfers have arrived", lambda: bank.adds_up(states(nodes[0])), 60, 0.3)

    expected = states(nodes[0])
    require(("accounts", ODD_KEY) in expected and ("accounts", "deleted") not in expected, "the export has other keys")
    wait_until("the table equals the export", lambda: database.states() == expected and not database.rows("table messages"), 60, 0.1)
    require(database.rows(writer) == first_writer, "an export began anew, although it could have resumed")
    print("the table equals the export, and each restart has resumed")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("bank")
    parser.add_argument("--only", choices=["tables", "lines", "transfers"])
    parser.add_argument("--queries", type=int, default=1000)
    parser.add_argument("--clients", type=int, default=4)
    options = parser.parse_args()

    if options.only in (None, "tables"):
        with Testbed(options.bank) as testbed:
            tables(testbed, Postgres(testbed))
    if options.only in (None, "lines"):
        with Testbed(options.bank) as testbed:
            lines(testbed, Postgres(testbed))
    if options.only in (None, "transfers"):
        with Testbed(options.bank, patience=180) as testbed:
            transfers(testbed, Postgres(testbed), options.queries, options.clients)


if __name__ == "__main__":
    main()
