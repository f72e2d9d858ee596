#!/usr/bin/env python3
"""Keeps the table `objects` of an SQLite database equal to a bucket. It has a row for each value of a key.

    examples/stream_to_sqlite.py fruit fruit.db
    ringwork replication add sqlite http://127.0.0.1:8200/changes --stream --module kv
"""

import argparse
import base64
import hmac
import json
import sqlite3
import ssl
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

BODY_BYTES_MAX = 512 * 1024 * 1024
COLUMNS = {"objects": ["key", "part", "value", "content_type"], "versions": ["item", "version"]}
SCHEMA = """
    pragma journal_mode = wal;
    begin;
    create table objects (key, part, value, content_type, primary key (key, part));
    create table versions (item primary key, version);
    commit;
"""


def create_tables(database: sqlite3.Connection) -> None:
    """Existing tables are those of an earlier run only if both are there with their columns."""
    found = {table: [column[1] for column in database.execute(f"pragma table_info({table})")] for table in COLUMNS}
    taken = [table for table, columns in found.items() if columns]

    if not taken:
        database.executescript(SCHEMA)
    elif found != COLUMNS:
        sys.exit(f"error: the database has tables that this script has not created: {', '.join(taken)}; name another file")


def data(field: str | dict[str, str]) -> str | bytes:
    return field if isinstance(field, str) else base64.b64decode(field["base64"])


def apply(database: sqlite3.Connection, line: dict[str, Any]) -> None:
    change, key = line["change"], data(line["key"])

    # A request may come twice, or after a later one. So the versions of deleted keys are kept, too.
    known = database.execute("select version from versions where item = ?", [change["item"]]).fetchone()
    if known and known[0] > change["version"]:
        return

    if change["part"] == 0:
        database.execute("replace into versions values (?, ?)", [change["item"], change["version"]])
        database.execute("delete from objects where key = ?", [key])
    if not line.get("deleted"):
        value = json.dumps(line["data"]["value"]) if "data" in line else data(line["value"])
        row = [key, change["part"], value, line.get("content_type")]
        database.execute("insert into objects values (?, ?, ?, ?)", row)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("bucket")
    parser.add_argument("database")
    parser.add_argument("--type", default="default", help="the bucket's type")
    parser.add_argument("--host", default="127.0.0.1")
    parser.add_argument("--port", type=int, default=8200)
    parser.add_argument("--tls", nargs=2, metavar=("CERTIFICATE", "KEY"), help="serve HTTPS with these files")
    parser.add_argument("--token-file", type=Path, help="accept only requests with this token")
    options = parser.parse_args()

    login = options.token_file and f"Bearer {options.token_file.read_text('utf-8-sig').strip()}".encode()
    wanted = ("kv", options.type, options.bucket)
    lock = threading.Lock()
    database = sqlite3.connect(options.database, check_same_thread=False)
    create_tables(database)

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        timeout = 60

        def do_POST(self) -> None:
            if login and not hmac.compare_digest(self.headers.get("authorization", "").encode(), login):
                return self.send_error(401)
            length = self.headers.get("content-length", "")
            if not length.isdecimal() or int(length) > BODY_BYTES_MAX:
                return self.send_error(400, f"content-length must be at most {BODY_BYTES_MAX}")
            body = self.rfile.read(int(length))
            if len(body) < int(length):
                return self.send_error(400, "the body is cut off")

            # The answer confirms the lines, so it comes after the commit.
            try:
                with lock, database:
                    for line in map(json.loads, body.splitlines()):
                        if (line["module"], line.get("type", "default"), line.get("bucket")) == wanted:
                            apply(database, line)
            except (ValueError, KeyError, TypeError):
                return self.send_error(400, "these are not lines of a change stream")
            self.send_response_only(204)
            self.end_headers()

    ThreadingHTTPServer.request_queue_size = 128
    server = ThreadingHTTPServer((options.host, options.port), Handler)
    if options.tls:
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.load_cert_chain(*options.tls)
        server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    server.serve_forever()


if __name__ == "__main__":
    main()
