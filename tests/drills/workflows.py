#!/usr/bin/env python3
"""The workflow of examples/shop.rs, with a partner that fails, hangs and answers late. Needs root and iproute2.

Five nodes begin with an earlier release of the shop. While the orders come in, nodes fail as in entity.py, one joins,
the present shop is rolled out, and a backup is taken. Then that is restored.

`ledger` of tests/entities contains both releases. Its build script adds `sent_at` to their requests, because the time
of arrival does not tell when a step began: its node may have been paused in between.
"""

import argparse
import collections
import contextlib
import dataclasses
import functools
import json
import random
import signal
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from entity import ANSWER_SECONDS, PATIENCE_SECONDS, Cluster, disturb
from nodes import Node, Testbed, form, require, wait_until
from shop import STOCK, Shop

PARTNER = ("10.219.1.254", 8000)
STEPS = ["screen", "charge", "ship", "invoice", "refund"]
ENDS = {"shipped", "sold_out", "expired", "cancelled", "refunded"}
ITEMS = {"tea": STOCK, "milk": STOCK, "salt": STOCK, "saffron": 20}
# A step has ten seconds.
LATE_SECONDS, HANG_SECONDS, PAY_WITHIN_SECONDS = 11, 30, 15
CLIENTS = 60


@dataclasses.dataclass
class Account:
    """What the partner knows of an order: the time, step and id of each request, and its decisions."""

    requests: list[tuple[float, str, str]] = dataclasses.field(default_factory=list)
    decided: dict[str, bool] = dataclasses.field(default_factory=dict)

    def decide(self, step: str) -> bool:
        if step == "charge" and "refund" in self.decided:
            return False
        return self.decided.setdefault(step, step not in ("charge", "ship") or random.random() > 0.1)

    def outcome(self) -> list[bool]:
        """Whether it is paid, and whether it is shipped."""
        return [self.decided.get("charge", False) and "refund" not in self.decided, self.decided.get("ship", False)]

    def goes_forward(self, counts: Callable[[float], bool]) -> bool:
        """A step begins when the one before it is recorded, so that one must not begin afterwards."""
        places = [STEPS.index(step) for sent_at, step, _ in sorted(self.requests) if counts(sent_at)]
        return places == sorted(places)

    def has_one_id_for_each_step(self) -> bool:
        ids = {(step.replace("refund", "charge"), its_id) for _, step, its_id in self.requests}
        return len(ids) == len(dict(ids)) == len(set(dict(ids).values()))


class Partner(ThreadingHTTPServer):
    request_queue_size = 4096

    def __init__(self) -> None:
        super().__init__(PARTNER, Handler)
        self.accounts: dict[str, Account] = collections.defaultdict(Account)
        self.lock, self.is_faulty = threading.Lock(), True
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def status(self, step: str, order: str, its_id: str, sent_at: float) -> int:
        with self.lock:
            self.accounts[order].requests.append((sent_at, step, its_id))

        # For these orders no charge is ever answered.
        luck = 0 if step == "charge" and order.endswith("13") else 45 if self.is_faulty else 1e9
        [fault] = random.choices(["", "fails", "acts and fails", "acts late", "hangs"], [luck, 2, 2, 0.5, 0.5])
        time.sleep({"acts late": LATE_SECONDS, "hangs": HANG_SECONDS}.get(fault, random.random() / 10))
        if fault in ("fails", "hangs"):
            return 503
        with self.lock:
            agrees = self.accounts[order].decide(step)
        return 500 if fault == "acts and fails" else 200 if agrees else 409


class Handler(BaseHTTPRequestHandler):
    server: Partner

    def do_POST(self) -> None:
        # Its sender may have been killed.
        with contextlib.suppress(OSError, json.JSONDecodeError):
            body = json.loads(self.rfile.read(int(self.headers["content-length"])))
            status = self.server.status(self.path[1:], body["order"], body["id"], body["sent_at"])
            self.wfile.write(f"HTTP/1.1 {status} X\r\ncontent-length: 0\r\nconnection: close\r\n\r\n".encode())


class Drill:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.shop, self.partner = cluster, Shop(cluster), Partner()
        self.placed_at: dict[str, float] = {}
        self.paid_at: dict[str, float] = {}
        self.backup_at = 0.0

    def buy(self, order: str) -> None:
        body = {"user": "ann", "item": random.choice(list(ITEMS)), "count": 1}
        require(self.shop.insist(f"/orders/{order}/place", body) is None, f"{order} is declined")
        self.placed_at[order] = time.time()

        [action] = random.choices(["pay", "cancel", ""], [8, 1, 1])
        for attempt in range(5 if action else 0):
            time.sleep(0.05 * 2**attempt)
            if self.shop.insist(f"/orders/{order}/{action}", {}) is None:
                self.paid_at[order] = time.time()
                return
            if self.shop.insist(f"/orders/{order}/show")["stage"] in ENDS:
                return

    def join(self) -> None:
        self.cluster.joining.start()
        self.cluster.change_to([*self.cluster.members, self.cluster.joining])

    def roll_out(self) -> None:
        for node in self.cluster.members:
            node.stop(random.choice([signal.SIGTERM, signal.SIGKILL]))
            node.environment["LEDGER_VERSION"] = "present-shop"
            node.start()
            time.sleep(2)

    def back_up(self) -> None:
        time.sleep(2)
        self.backup_at = time.time()
        self.cluster.first.run("backup", self.cluster.backups)

    def during(self, event: Callable[[], None], seconds: float, orders: list[str]) -> None:
        """Spreads the orders over the time that the event is expected to take."""
        with ThreadPoolExecutor(CLIENTS) as pool:
            tasks = [pool.submit(event)]
            for order in orders:
                tasks.append(pool.submit(self.buy, order))
                time.sleep(seconds / len(orders))
        for task in tasks:
            task.result()

    def check(self, known_at: float, counts: Callable[[float], bool]) -> None:
        """The cluster has to know the calls that were acknowledged before `known_at`."""
        shop = self.shop
        wait_until("all runs end", lambda: not shop.insist("/admin/backup/entities/runs?entity=orders")["runs"], 600, 2)
        with ThreadPoolExecutor(8) as pool:
            orders = dict(zip(self.placed_at, pool.map(lambda order: shop.insist(f"/orders/{order}/show"), self.placed_at)))

        for order, state in orders.items():
            account, stage = self.partner.accounts[order], state["stage"]
            about = f"{order} is {stage}, with {account}"
            require(stage in ENDS or (stage == "new" and self.placed_at[order] > known_at), f"no end: {about}")
            require(account.has_one_id_for_each_step(), f"wrong ids: {about}")
            require(account.goes_forward(counts), f"a recorded step has run again: {about}")

            has_lost_payment = stage not in ("shipped", "refunded") and self.paid_at.get(order, 0) > known_at
            require(has_lost_payment or account.outcome() == [stage == "shipped"] * 2, f"the partner disagrees: {about}")

        sold = collections.Counter(state["item"] for state in orders.values() if state["stage"] == "shipped")
        for item, count in ITEMS.items():
            require(shop.insist(f"/stock/{item}/free") == count - sold[item], f"the stock of {item} is wrong")
        print(dict(collections.Counter(state["stage"] for state in orders.values())), flush=True)

    def requests(self, since: float) -> dict[str, int]:
        requests = (request for account in self.partner.accounts.values() for request in account.requests)
        return dict(collections.Counter(step for sent_at, step, _ in requests if sent_at > since))

    def run(self, orders: int, rounds: int) -> None:
        cluster = self.cluster
        form(cluster.members)
        for item, count in ITEMS.items():
            self.shop.insist(f"/stock/{item}/add", {"count": count})

        faults: list[tuple[Callable[[], None], int]] = [(functools.partial(disturb, cluster, 1), 20)]
        events = [*faults, (self.join, 8), (self.roll_out, 16), *faults * (rounds - 1), (self.back_up, 6)]
        for number, (event, seconds) in enumerate(events):
            self.during(event, seconds, [str(order) for order in range(number, orders, len(events))])
        self.check(time.time(), lambda _: True)

        crossed = sum({"screen", "invoice"} <= account.decided.keys() for account in self.partner.accounts.values())
        print(f"requests: {self.requests(0)}; {crossed} shipped orders had steps of both releases")
        require(self.requests(0).keys() == set(STEPS), "a step has never run")

        restored_at, self.partner.is_faulty = time.time(), False
        cluster.members = [cluster.restored]
        cluster.restored.environment["LEDGER_VERSION"] = "present-shop"
        cluster.restored.start()
        cluster.restored.run("restore", cluster.backups)
        self.check(self.backup_at, lambda sent_at: not self.backup_at <= sent_at <= restored_at)
        print(f"requests after the restore: {self.requests(restored_at)}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("ledger")
    parser.add_argument("--orders", type=int, default=10_000)
    parser.add_argument("--rounds", type=int, default=3, help="of kills, pauses and splits")
    parser.add_argument("--ring-size", type=int, default=60)
    arguments = parser.parse_args()

    Node.answer_seconds = ANSWER_SECONDS
    with Testbed(arguments.ledger, patience=PATIENCE_SECONDS) as testbed:
        testbed.environment["LEDGER_VERSION"] = "earlier-shop"
        cluster = Cluster(testbed, arguments.ring_size)
        for node in [*cluster.members, cluster.joining, cluster.restored]:
            node.settings += [f"module.shop.partner_url=http://{PARTNER[0]}:{PARTNER[1]}"]
            node.settings += [f"module.shop.pay_within_seconds={PAY_WITHIN_SECONDS}"]
        Drill(cluster).run(arguments.orders, arguments.rounds)


if __name__ == "__main__":
    main()
