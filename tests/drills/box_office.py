#!/usr/bin/env python3
"""Builds examples/box-office outside the workspace, and runs it on three secured nodes with PostgreSQL.

    tests/drills/box_office.py [--release] [--transfers 10000] [PART...]

`sales` sells seats through kills and a rolling restart. `transfers` runs the client in another process through kills.
`process` checks the commands, the graceful stop, the exit codes and the quarantine of a node inside an axum server.
"""

import argparse
import collections
import json
import os
import random
import re
import shutil
import signal
import socket
import ssl
import subprocess
import tempfile
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from nodes import (
    Connection,
    Node,
    Testbed,
    create_certificates,
    form,
    free_address,
    require,
    wait_until,
)
from sql import Postgres

ROOT = Path(__file__).resolve().parents[2]
EXAMPLE = ROOT / "examples/box-office"
# axum listens 1000 above these. Both ranges are outside that of `free_address`.
FIRST_PORT = 20_100
RETRY_AFTER_SECONDS = 3
CRASH = "    #[route]\n    fn crash(&mut self) {\n        std::process::abort()\n    }\n\n    fn receive("


def build(is_release: bool) -> Path:
    """Builds a copy of the example, whose wallets also have a method that crashes."""
    target = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve() / "box-office"
    with tempfile.TemporaryDirectory() as directory:
        project = Path(shutil.copytree(EXAMPLE, f"{directory}/box-office", ignore=shutil.ignore_patterns("target")))
        shutil.copy(ROOT / "Cargo.lock", project)
        for name, old, new in ("Cargo.toml", '"../..', f'"{ROOT}'), ("src/wallets.rs", "    fn receive(", CRASH):
            (project / name).write_text((project / name).read_text().replace(old, new))
        subprocess.run(["cargo", "build", "--target-dir", target, *["--release"] * is_release], cwd=project, check=True)
    return target / ("release" if is_release else "debug")


class Payments(ThreadingHTTPServer):
    """A payment service with HTTPS. It declines one price, and asks some orders to come back later."""

    daemon_threads = True

    def __init__(self, certificates: Path) -> None:
        super().__init__(("127.0.0.1", 0), Charge)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(certificates / "certificate.pem", certificates / "key.pem")
        self.socket = tls.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)

        self.charged: dict[str, set[str]] = collections.defaultdict(set)
        self.put_off: dict[str, float] = {}
        self.delays: list[float] = []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def handle_error(self, *_: object) -> None:
        """Nodes are killed during their requests."""


class Charge(BaseHTTPRequestHandler):
    server: Payments

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["content-length"])))
        order, payments = body["order"], self.server
        if order in payments.put_off:
            payments.delays.append(time.monotonic() - payments.put_off[order])

        if order[0] in "012" and order not in payments.put_off:
            payments.put_off[order] = time.monotonic()
            self.send_response(429)
            self.send_header("retry-after", str(RETRY_AFTER_SECONDS))
        elif body["price"] == "13.00":
            self.send_response(402)
        else:
            payments.charged[order].add(self.headers["idempotency-key"])
            self.send_response(200)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


def axum(node: Node) -> Connection:
    return Connection(f"http://127.0.0.1:{int(node.http.split(':')[1]) + 1000}", 20)


def start(testbed: Testbed, size: int) -> tuple[list[Node], Payments]:
    names = [f"n{number + 1}" for number in range(size)]
    certificates = create_certificates(testbed, "certificates", dict.fromkeys([*names, "payments"], "127.0.0.1"))
    payments = Payments(certificates / "payments")
    testbed.callback(payments.shutdown)

    nodes = []
    for number, name in enumerate(names):
        addresses = f"127.0.0.1:{FIRST_PORT + number}", free_address()
        nodes.append(Node(testbed, name, ["cluster.ring_size=12"], addresses=addresses, certificates=certificates))
        nodes[-1].own_environment = {
            "PAYMENTS_URL": f"https://127.0.0.1:{payments.server_port}/charges",
            "SSL_CERT_FILE": str(certificates / "operator/authority.pem"),
        }
    form(nodes)
    return nodes, payments


def sales(testbed: Testbed, _: argparse.Namespace) -> None:
    database = Postgres(testbed)
    subprocess.run(["psql", "-Xq", "-f", EXAMPLE / "schema.sql"], env=testbed.environment, check=True)
    nodes, payments = start(testbed, 3)
    wait_until("the show is open", lambda: nodes[0].ask("POST", "/shows/hamlet/open", {}).ok)

    prices: dict[str, str] = {}
    has_ended = threading.Event()

    def buy() -> None:
        while not has_ended.wait(0.1):
            order = str(uuid.uuid4())
            prices[order] = random.choice(["13.00", "19.90", "25"])
            seat = {"section": random.choice(["Stalls", "Balcony"]), "number": random.randrange(300)}
            wish = {"show": random.choice(["hamlet"] * 9 + ["unknown"]), "seat": seat, "price": prices[order]}
            place(order, wish)

    def place(order: str, wish: object) -> None:
        wait_until("an order", lambda: axum(random.choice(nodes)).ask("PUT", f"/orders/{order}", wish).ok, pause=0.1)

    with ThreadPoolExecutor() as pool:
        buyers = [pool.submit(buy) for _buyer in range(3)]
        try:
            for how in signal.SIGKILL, signal.SIGTERM:
                for node in nodes:
                    time.sleep(3)
                    require(node.stop(how) == 0 or how == signal.SIGKILL, "a graceful stop has failed")
                    node.start()
                    node.run("wait", "safe")
        finally:
            has_ended.set()
        for buyer in buyers:
            buyer.result()

    wait_until("all runs have ended", lambda: not nodes[0].run("entities", "runs").strip(), 120, 1)
    front = axum(nodes[1])
    stages = {order: front.must("GET", f"/orders/{order}").json() for order in prices}
    sold = sorted(order for order, stage in stages.items() if stage == "Sold")
    require(sold and set(stages.values()) == {"Sold", "Refused"}, f"the stages are {set(stages.values())}")

    holders = nodes[0].json("/shows/hamlet/holders")
    seats = [(seat["section"] == "Balcony", seat["number"]) for seat, _order in holders]
    require(seats == sorted(set(seats)), "the seats are not in their order")
    require(sorted(order for _seat, order in holders) == sold, "the holders of seats are not the buyers")
    require(sorted(payments.charged) == sold, "those who were charged are not the buyers")
    require({len(keys) for keys in payments.charged.values()} == {1}, "an order was charged twice")
    require(sorted(row["order_id"] for row in database.rows("table sales")) == sold, "the table differs")

    indexed = nodes[2].json("/orders/by_stage?equal=Sold&from=2020-01-01T00:00:00Z&limit=1000")["entries"]
    require(sorted(entry["key"] for entry in indexed) == sold, "the index differs")
    require(nodes[0].run("entities", "keys", "shows").split() == ["hamlet"], "an order has created its show")
    require("Stalls" in nodes[0].run("entities", "show", "shows", "hamlet", "holders"), "the seats are not shown")

    # The usual backoff is one second. An attempt whose failure was lost in a kill is repeated at once.
    early = [delay for delay in payments.delays if delay < RETRY_AFTER_SECONDS - 0.5]
    require(len(early) < len(payments.delays) / 2, f"Retry-After is not obeyed: {payments.delays}")

    nodes[0].must("POST", "/shows/hamlet/report", {})
    wait_until("the report is stored", lambda: database.rows("table reports"))
    [report] = database.rows("select takings::text from reports")
    require(Decimal(report["takings"]) == sum(Decimal(prices[order]) for order in sold), f"the report is {report}")
    print(f"sales: {len(sold)} of {len(prices)} orders have got a seat, through 3 kills and a rolling restart")


def transfers(testbed: Testbed, options: argparse.Namespace) -> None:
    nodes, _ = start(testbed, 3)
    token = json.loads(nodes[0].run("user", "add", "teller", "--role", "writer", "--token", "--json"))["token"]
    trusted = testbed.directory / "trusted"
    trusted.mkdir()
    shutil.copy(testbed.directory / "certificates/operator/authority.pem", trusted)
    login = {"authorization": f"Bearer {token}"}
    for node in nodes:
        anonymous = Connection(node.url, tls=ssl.create_default_context(cafile=trusted / "authority.pem"))
        wait_until("the user is known", lambda it=anonymous: it.ask("GET", "/wallets/a/statement", None, login).ok)  # type: ignore[misc]

    command = [str(Path(testbed.program).with_name("transfers")), str(options.transfers), str(trusted)]
    client = testbed.spawn([*command, *(node.url for node in nodes)], env=testbed.environment | {"TOKEN": token})
    kills = 0
    deadline = time.monotonic() + 900
    while client.poll() is None:
        require(time.monotonic() < deadline, "the client has not ended")
        time.sleep(options.seconds_between_kills)
        nodes[kills % 3].kill()
        nodes[kills % 3].start()
        kills += 1
    require(client.returncode == 0 and kills >= 3, f"the client has ended with {client.returncode} after {kills} kills")
    print(f"transfers: {kills} kills")


def process(testbed: Testbed, _: argparse.Namespace) -> None:
    [node], _payments = start(testbed, 1)
    wait_until("axum serves", lambda: axum(node).ask("GET", f"/orders/{uuid.uuid4()}").status == 404)
    require([axum(node).must("POST", "/shows/hamlet/views").json() for _view in range(2)] == [1, 2], "the views differ")
    require("n1" in node.run("status"), "a command fails")

    # This request has begun before the signal, and calls an entity only after it.
    wish = json.dumps({"show": "none", "seat": {"section": "Stalls", "number": 1}, "price": "1"}).encode()
    with socket.create_connection(("127.0.0.1", FIRST_PORT + 1000), 30) as slow:
        head = f"PUT /orders/{uuid.uuid4()} HTTP/1.1\r\nhost: here\r\ncontent-type: application/json\r\n"
        slow.sendall(f"{head}expect: 100-continue\r\ncontent-length: {len(wish)}\r\n\r\n".encode())
        require(b"100" in slow.recv(100), "axum has not begun the request")
        node.process.send_signal(signal.SIGTERM)
        wait_until("the node stops", lambda: "stopping:" in node.log.read_text())
        wait_until("the probe fails", lambda: node.ask("GET", "/health/ready").status == 503)
        time.sleep(1)
        slow.sendall(wish)
        require(b" 200 " in slow.recv(1000), "the node has stopped before the application")
    require(node.process.wait(60) == 0, "the exit code is not 0")
    require(re.search("the box office has closed.*stopped", node.log.read_text(), re.DOTALL), "the log lacks a line")

    with socket.create_server(("127.0.0.1", FIRST_PORT + 1000)):
        node.spawn()
        require(node.process.wait(60) == 1 and "in use" in node.log.read_text(), "the application's error is lost")

    # The application waits until its node is in a cluster.
    settings = [f"cluster.seeds={free_address()}"]
    outsider = Node(testbed, "outsider", settings, addresses=(f"127.0.0.1:{FIRST_PORT + 1}", free_address()))
    outsider.spawn()
    wait_until("it has started", lambda: "ready at" in outsider.log.read_text())
    time.sleep(1)
    require(not axum(outsider).ask("GET", "/").arrived and outsider.stop() == 0, "the application has begun too early")

    def is_quarantined() -> bool:
        if not node.runs():
            node.start()
        return "quarantined" in node.ask("POST", "/wallets/ann/crash", {}).text

    wait_until("the call is in quarantine", is_quarantined, pause=0.5)
    require("crash" in node.run("quarantine", "list"), "the list lacks the call")
    node.must("POST", "/wallets/bob/deposit", {"cents": 1})
    print("process: the commands, the graceful stop, the exit codes and the quarantine hold")


def main() -> None:
    parts = {part.__name__: part for part in (process, sales, transfers)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="PART")
    parser.add_argument("--release", action="store_true")
    parser.add_argument("--transfers", type=int, default=10_000)
    parser.add_argument("--seconds-between-kills", type=float, default=1)
    options = parser.parse_args()

    programs = build(options.release)
    for name in options.parts or parts:
        with Testbed(str(programs / "box-office")) as testbed:
            parts[name](testbed, options)


if __name__ == "__main__":
    main()
