#!/usr/bin/env python3
"""examples/shop.rs under the faults of entity.py. Needs root and iproute2.

Each client has a user of its own, and knows its orders. Each query must list exactly those that are open. In the end
that holds for the whole list, also in a restored backup, each history is in order, and the stock adds up.
"""

import argparse
import random
import threading
import time
from functools import partial
from typing import Any

from entity import ANSWER_SECONDS, PATIENCE_SECONDS, Cluster, disturb, operate
from nodes import Failure, Load, Node, Testbed, form, once, require, wait_until

STOCK = 1_000_000
ENDS = ["open", "pay", "cancel"]


class Shop:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.ended = cluster, threading.Event()

    def insist(self, path: str, body: object = None) -> Any:
        """Returns False if the call was declined."""
        key = once(random.randbytes(12).hex())
        for _ in range(600):
            answer = random.choice(self.cluster.members).ask("GET" if body is None else "POST", path, body, key)
            if answer.status in (200, 409):
                return answer.json() if answer.status == 200 else False
            require(not answer.arrived or answer.status in (503, 504), f"{path}: {answer}")
            time.sleep(0.1)
        raise Failure(f"{path} has no reply")

    def listed(self, index: str, query: str) -> list[str]:
        pages = [self.insist(f"/orders/{index}?limit=50{query}")]
        while after := pages[-1]["next"]:
            pages.append(self.insist(f"/orders/{index}?limit=50{query}&after={after}"))
        return [entry["key"] for page in pages for entry in page["entries"]]

    def open_orders(self, query: str = "") -> list[str]:
        return sorted(self.listed("open", query))

    def run(self, user: str) -> dict[str, str]:
        """Returns what has become of each order."""
        orders: dict[str, str] = {}
        while not self.ended.wait(random.random() / 2):
            order, end = f"{user}-{len(orders)}", random.choice(ENDS)
            self.insist(f"/orders/{order}/place", {"user": user, "item": "tea", "count": 1})
            time.sleep(0.1 if end == "pay" else 0)
            orders[order] = "open" if end == "open" or self.insist(f"/orders/{order}/{end}", {}) is False else end

            found = self.open_orders(f"&equal={user}")
            require(found == still_open(orders), f"{found} are listed for {orders}")
        return orders


def still_open(orders: dict[str, str]) -> list[str]:
    return sorted(order for order, end in orders.items() if end == "open")


def drill(cluster: Cluster, users: list[str], rounds: int) -> None:
    shop = Shop(cluster)
    form(cluster.members)
    shop.insist("/stock/tea/add", {"count": STOCK})
    with Load([partial(shop.run, user) for user in users], shop.ended) as load:
        disturb(cluster, rounds)
        operate(cluster)
    orders = {order: end for own in load.finish() for order, end in own.items()}

    require(shop.open_orders() == still_open(orders) != [], "the list of open orders is wrong")
    histories = [order for user in users for order in shop.listed("history", f"&equal={user}")]
    require(histories == list(orders), "a history is incomplete or out of order")
    free = STOCK - sum(end != "cancel" for end in orders.values())
    wait_until("the stock adds up", lambda: shop.insist("/stock/tea/free") == free, PATIENCE_SECONDS, 1)

    cluster.restored.start()
    cluster.restored.run("restore", cluster.backups)
    cluster.members = [cluster.restored]
    restored = [order for order in sorted(orders) if shop.insist(f"/orders/{order}/show")["stage"] in ("placed", "reserved")]
    require(shop.open_orders() == restored != [], "the list of open orders is wrong after the restore")
    print(f"{len(still_open(orders))} of {len(orders)} orders are open, and {len(restored)} in the backup; all lists were exact")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program")
    parser.add_argument("--clients", type=int, default=30)
    parser.add_argument("--rounds", type=int, default=3, help="of kills, pauses and splits")
    parser.add_argument("--ring-size", type=int, default=60)
    arguments = parser.parse_args()

    Node.answer_seconds = ANSWER_SECONDS
    with Testbed(arguments.program, patience=PATIENCE_SECONDS) as testbed:
        drill(Cluster(testbed, arguments.ring_size), [f"u{number}" for number in range(arguments.clients)], arguments.rounds)


if __name__ == "__main__":
    main()
