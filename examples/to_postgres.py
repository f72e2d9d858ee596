#!/usr/bin/env python3
"""Keeps a copy of the entities in PostgreSQL. Each query sees a state that is consistent across keys.

    PGDATABASE=reports examples/to_postgres.py bank /srv/archive --only entity:accounts

The table `entities` has the states, `messages` the messages under way, and `mark` the time of both:

    select (select sum((state->'cents')::numeric) from entities)
         + (select coalesce(sum((arguments->'cents')::numeric), 0) from messages), at from mark;

It creates these tables in the current schema, and refuses to start if others have their names. To use another schema,
create it and set PGOPTIONS=--search_path=SCHEMA.

It needs psql, which reads the usual PG* variables. It is safe to kill, and exits after any error, so run it as a service
that is restarted. To copy everything again, as after a change of the options, stop it and run `delete from mark`.
"""

import argparse
import json
import re
import sys
from collections.abc import Iterable
from subprocess import PIPE, Popen
from typing import IO

PSQL = ["psql", "--no-psqlrc", "--quiet", "--no-align", "--tuples-only", "--set=ON_ERROR_STOP=1"]
SETUP = b"""
set client_encoding = utf8;
set client_min_messages = warning;

do $$
declare
    taken_names text;
    own_tables bigint;
begin
    if current_schema is null then
        raise 'no schema of the search path exists: %', current_setting('search_path');
    end if;
    -- From here on, no name can refer to a table in another schema.
    perform set_config('search_path', quote_ident(current_schema), false);

    if not pg_try_advisory_lock(hashtext('to_postgres ' || current_schema)) then
        raise 'another to_postgres.py is writing these tables';
    end if;

    -- The tables are those of an earlier run only if all three exist with these columns. Users may have added more.
    select string_agg(name, ', ' order by name), count(*) filter (where relkind in ('r', 'p') and starts_with(actual, expected))
    into taken_names, own_tables
    from (values
        ('entities', 'entity text, key text, version bigint, state jsonb, '),
        ('messages', 'id text, sender jsonb, receiver jsonb, method text, arguments jsonb, '),
        ('mark', 'mark text, at timestamp with time zone, ')
    ) tables (name, expected)
    join pg_class on pg_class.oid = to_regclass(name)
    cross join lateral (
        select string_agg(format('%s %s, ', attname, atttypid::regtype), '' order by attnum) as actual
        from pg_attribute where attrelid = pg_class.oid and attnum > 0 and not attisdropped
    ) columns;

    if taken_names is null then
        create table entities (entity text, key text, version bigint, state jsonb, primary key (entity, key));
        create table messages (id text primary key, sender jsonb, receiver jsonb, method text, arguments jsonb);
        create table mark (mark text, at timestamptz);
    elsif own_tables < 3 then
        raise 'the schema % already has tables that are not a copy by to_postgres.py: %', current_schema, taken_names
            using hint = 'Nothing was changed. Create another schema, and set PGOPTIONS=--search_path=SCHEMA.';
    end if;
end $$;

create function pg_temp.apply() returns trigger language plpgsql as $$
declare
    line jsonb := new.line;
begin
    if line ? 'reset' then
        -- After a TRUNCATE, a transaction that has begun earlier would see empty tables.
        delete from entities;
        delete from messages;
    elsif line ? 'mark' then
        delete from mark;
        insert into mark values (line->>'mark', (line->>'at')::timestamptz);
    elsif line ? 'message' then
        delete from messages where id = line->>'message';
        insert into messages select line->>'message', line->'from', line->'to', line->>'method', line->'arguments'
            where not line ? 'deleted';
    elsif line ? 'deleted' then
        delete from entities where entity = line->>'entity' and key = line->>'key';
    else
        insert into entities values (line->>'entity', line->>'key', (line->'version')::bigint, line->'state')
            on conflict (entity, key) do update set version = excluded.version, state = excluded.state;
    end if;
    return null;
end $$;

-- The lines arrive through COPY, so no text of a user is ever read as SQL.
create temporary view lines as select null::jsonb as line;
create trigger apply instead of insert on lines for each row execute function pg_temp.apply();

select coalesce((select mark from mark), '');
"""


def row(line: bytes) -> bytes:
    """A line as COPY takes it. PostgreSQL cannot store a NUL, so that becomes ␀0. To keep keys distinct, ␀ becomes ␀␀."""
    text = line.decode().replace("␀", "␀␀")
    storable = re.sub(r"(\\\\)|\\u0000", lambda found: found[1] or "␀0", text)
    if storable != text:
        print(f"warning: a NUL is stored as ␀0 in {text[:200].strip()}", file=sys.stderr)
    return storable.replace("\\", "\\\\").encode()


def apply(lines: Iterable[bytes], database: IO[bytes]) -> None:
    """Each cut is one transaction, which only its mark commits."""
    is_in_cut = False
    for line in lines:
        if not line.endswith(b"\n"):
            return

        if not is_in_cut:
            database.write(b"begin;\ncopy lines from stdin;\n")
        database.write(row(line))

        is_in_cut = "mark" not in json.loads(line)
        if not is_in_cut:
            database.write(b"\\.\ncommit;\n")
            database.flush()


def follow(command: list[str]) -> None:
    with Popen(PSQL, stdin=PIPE, stdout=PIPE) as psql:
        assert psql.stdin and psql.stdout
        psql.stdin.write(SETUP)
        psql.stdin.flush()

        answer = psql.stdout.readline()
        if not answer:
            raise BrokenPipeError
        mark = answer.decode().strip()

        with Popen([*command, f"--after={mark}"] if mark else command, stdout=PIPE) as export:
            assert export.stdout
            try:
                apply(export.stdout, psql.stdin)
            finally:
                export.terminate()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", help="your program, which can read the states")
    parser.add_argument("archive", help="a directory, or s3://BUCKET/PREFIX")
    parser.add_argument("options", nargs=argparse.REMAINDER, help="further options of `export`")
    arguments = parser.parse_args()

    try:
        follow([arguments.program, "export", "--from", arguments.archive, "--follow", *arguments.options])
        sys.exit("error: the export has ended")
    except BrokenPipeError:
        sys.exit("error: psql has ended")
    except OSError as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        sys.exit(130)


if __name__ == "__main__":
    main()
