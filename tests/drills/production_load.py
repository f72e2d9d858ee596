"""The clients of production.py, and their load balancer. They deposit and chat, and repeat no call."""

import collections
import contextlib
import random
import select
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from nodes import Connection, require, wait_until

# Whether each client keeps its connection. Those that do use it until the node closes it, whatever the balancer knows.
CLIENTS = [True, True, True, True, False, False]
KEYS = 200
PAUSE_SECONDS = 0.3
PROBE_SECONDS = 2
CALL_SECONDS = 30


class Load:
    """With one address, that is the load balancer. Several are probed at /health/ready."""

    def __init__(self, addresses: Callable[[], list[str]], host_name: str, authority: Path, token: str) -> None:
        self.addresses = addresses
        self.login = {"authorization": f"Bearer {token}"}
        self.tls = ssl.create_default_context(cafile=authority)
        wrap = self.tls.wrap_socket
        setattr(self.tls, "wrap_socket", lambda socket, **_: wrap(socket, server_hostname=host_name))  # noqa: B010

        self.deposits: collections.Counter[str] = collections.Counter()
        self.unknown: collections.Counter[str] = collections.Counter()
        self.messages: dict[str, set[str]] = collections.defaultdict(set)
        self.calls = 0
        self.failures: list[str] = []
        self.lock = threading.Lock()
        self.rounds = [0] * len(CLIENTS)
        self.is_paused = False

        self.ready: list[str] = []
        self.probe()
        threading.Thread(target=self.balance, daemon=True).start()
        for number in range(len(CLIENTS)):
            threading.Thread(target=self.run, args=[number], daemon=True).start()

    def connect(self, address: str, seconds: float = CALL_SECONDS) -> Connection:
        return Connection(f"https://{address}", seconds, self.tls)

    def probe(self) -> None:
        def is_ready(address: str) -> bool:
            with contextlib.closing(self.connect(address, PROBE_SECONDS)) as connection:
                return connection.ask("GET", "/health/ready").ok

        addresses = self.addresses()
        self.ready = addresses if len(addresses) == 1 else list(filter(is_ready, addresses))

    def balance(self) -> None:
        while True:
            begun = time.monotonic()
            self.probe()
            time.sleep(max(0, begun + PROBE_SECONDS - time.monotonic()))

    def run(self, number: int) -> None:
        connection = None
        while True:
            time.sleep(PAUSE_SECONDS * random.uniform(0.5, 1.5))
            self.rounds[number] += 1

            # As HTTP libraries do, it notices a connection that the server has closed.
            socket = connection.http.sock if connection else None
            if connection and (self.is_paused or not CLIENTS[number] or not socket or select.select([socket], [], [], 0)[0]):
                connection.close()
                connection = None

            if not self.is_paused:
                connection = connection or self.connect(random.choice(self.ready or self.addresses()))
                self.call(connection, "kept" if CLIENTS[number] else "new")

    def call(self, connection: Connection, kind: str) -> None:
        key = f"k{random.randrange(KEYS)}"
        is_chat = random.random() < 0.5
        path, body = (f"/chat/users/{key}/messages", {"text": "hi"}) if is_chat else (f"/accounts/{key}/deposit", {"cents": 1})
        answer = connection.ask("POST", path, body, self.login)

        with self.lock:
            self.calls += 1
            if not answer.ok:
                self.failures.append(f"{time.strftime('%X')} {connection.url}{path} on a {kind} connection: {answer}")
            if not is_chat:
                (self.deposits if answer.ok else self.unknown)[key] += 1
            elif answer.ok:
                self.messages[key].add(answer.json()["id"])

    def await_calls_under_way(self) -> None:
        before = list(self.rounds)
        wait_until("the calls have ended", lambda: all(now > then + 2 for now, then in zip(self.rounds, before, strict=True)), 120, 0.2)

    def take_results(self) -> tuple[int, list[str]]:
        """The number of calls since the last time, and their failures."""
        self.await_calls_under_way()
        with self.lock:
            results = self.calls, self.failures
            self.calls, self.failures = 0, []
        require(results[0], "the clients have made no call")
        return results

    def pause(self) -> None:
        self.is_paused = True
        self.await_calls_under_way()

    def resume(self) -> None:
        self.probe()
        self.is_paused = False

    @contextlib.contextmanager
    def crash(self) -> Iterator[None]:
        """Calls may fail until the load balancer and the other nodes have noticed it."""
        yield
        time.sleep(5 * PROBE_SECONDS)
        self.take_results()

    def check_writes(self) -> int:
        """Returns the number of acknowledged writes, which must all be there."""
        with self.lock:
            deposits = self.deposits.copy()
            messages = {key: set(ids) for key, ids in self.messages.items()}

        with contextlib.closing(self.connect(self.ready[0])) as connection:
            for key, count in deposits.items():
                balance = connection.ask("GET", f"/accounts/{key}/balance", None, self.login)
                most = self.deposits[key] + self.unknown[key] + len(CLIENTS)
                require(balance.ok and count <= balance.json() <= most, f"{key} has {balance} after {count} deposits")
            for key, ids in messages.items():
                page = connection.ask("GET", f"/chat/users/{key}/messages?limit=1000", None, self.login)
                require(page.ok and ids <= {it["id"] for it in page.json()["messages"]}, f"messages of {key} are lost: {page}")
        return deposits.total() + sum(map(len, messages.values()))
