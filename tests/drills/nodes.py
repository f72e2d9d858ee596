"""Starts, joins, stops and asks the nodes of all drills.

    with Testbed(program) as testbed:
        first, *others = start_cluster(testbed, 3, ["cluster.ring_size=12"])
        first.must("PUT", "/buckets/b/keys/k", {"a": 1})
"""

import contextlib
import dataclasses
import functools
import http.client
import json
import os
import random
import re
import select
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import urllib.parse
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from types import TracebackType
from typing import Any, Generic, Self, TypeVar

# These are below the ports of outgoing connections, so they stay free while their node is down.
PORTS = iter(random.sample(range(22_000, 28_000), 6000))
# In place of a status: there was no connection, or it broke.
UNSENT, UNANSWERED = 0, 1
JSON = {"content-type": "application/json"}
BENCH_USERS, BENCH_SECONDS = 20_000, 2

Headers = Mapping[str, str] | None
Result = TypeVar("Result")


class Failure(Exception):
    """The program did not do what it must."""


def require(holds: object, otherwise: str) -> None:
    if not holds:
        raise Failure(otherwise)


def wait_until(what: str, holds: Callable[[], object], seconds: float = 60, pause: float = 0.02) -> None:
    deadline = time.monotonic() + seconds
    while not holds():
        require(time.monotonic() < deadline, f"not within {seconds:g} s: {what}")
        time.sleep(pause)


def free_address() -> str:
    for port in PORTS:
        with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp, contextlib.suppress(OSError):
            tcp.bind(("127.0.0.1", port))
            udp.bind(("127.0.0.1", port))
            return f"127.0.0.1:{port}"
    raise Failure("no port is free")


def cpu_seconds(pid: int) -> float:
    ticks = Path(f"/proc/{pid}/stat").read_text().rsplit(")")[-1].split()[11:13]
    return sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")


def memory_bytes(pid: int, kind: str = "VmRSS") -> int:
    """A figure of /proc/PID/status. A process that is ending has none."""
    found = re.search(rf"{kind}:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(found[1]) * 1024 if found else 0


@dataclasses.dataclass
class Answer:
    """If none has arrived, the body names the error. The names of headers are in lower case."""

    status: int
    body: bytes
    headers: dict[str, str] = dataclasses.field(default_factory=dict)

    @property
    def arrived(self) -> bool:
        return self.status > UNANSWERED

    @property
    def ok(self) -> bool:
        return 200 <= self.status < 300

    @property
    def text(self) -> str:
        return self.body.decode(errors="replace")

    def json(self) -> Any:
        return json.loads(self.body)

    def __str__(self) -> str:
        return f"{self.status if self.arrived else 'no answer:'} {self.text[:300].strip()}"


def once(key: str | None) -> dict[str, str]:
    """The headers for an idempotency key, if there is one."""
    return {"idempotency-key": key} if key else {}


class Connection:
    """HTTP with keep-alive, opened again after an error. It never repeats a request."""

    def __init__(self, url: str, seconds: float = 60, tls: ssl.SSLContext | None = None) -> None:
        self.url, self.seconds, self.used = url, seconds, 0.0
        parts = urllib.parse.urlsplit(url)
        self.prefix = parts.path.rstrip("/")
        is_secure = parts.scheme == "https"
        self.http = http.client.HTTPSConnection(parts.netloc, context=tls) if is_secure else http.client.HTTPConnection(parts.netloc)

    def close(self) -> None:
        self.http.close()

    def fresh(self) -> Self:
        """Gives up a connection that the server has closed, or may close soon because it is idle."""
        if self.http.sock:
            poll = select.poll()
            poll.register(self.http.sock, select.POLLIN)
            if poll.poll(0) or time.monotonic() > self.used + 1:
                self.close()
        return self

    def ask(self, method: str, path: str, body: object = None, headers: Headers = None) -> Answer:
        """Sends bytes and strings as they are, and any other body as JSON."""
        if not isinstance(body, bytes | str | None):
            body, headers = json.dumps(body), {**JSON, **(headers or {})}
        content = body.encode() if isinstance(body, str) else body

        status = UNSENT
        try:
            if not self.http.sock:
                self.http.timeout = self.seconds
                self.http.connect()
            self.http.sock.settimeout(self.seconds)

            status = UNANSWERED
            self.http.request(method, self.prefix + path, content, headers or {})
            answer = self.http.getresponse()
            return Answer(answer.status, answer.read(), {name.lower(): value for name, value in answer.getheaders()})
        except (OSError, http.client.HTTPException) as error:
            self.close()
            return Answer(status, repr(error).encode())
        finally:
            self.used = time.monotonic()

    def must(self, method: str, path: str, body: object = None, headers: Headers = None) -> Answer:
        answer = self.ask(method, path, body, headers)
        if not answer.ok:
            raise Failure(f"{method} {self.url}{path}: {answer}")
        return answer


class Load(Generic[Result]):
    """Runs each client on a thread of its own during a `with` block. A drill supplies the clients and its checks.

    A client has to return once `ended` is set. The failure of one ends all, and is raised at the end of the block.
    """

    def __init__(self, clients: Iterable[Callable[[], Result]], ended: threading.Event) -> None:
        self.clients, self.ended = list(clients), ended
        self.pool = ThreadPoolExecutor(len(self.clients))
        self.runs: list[Future[Result]] = []

    def __enter__(self) -> Self:
        self.runs = [self.pool.submit(self.run, client) for client in self.clients]
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self.ended.set()
        self.pool.shutdown()
        failures = [failure for run in self.runs if (failure := run.exception())]
        for failure in failures:
            print(f"a client has failed: {failure!r}", flush=True)
        if failures and kind is None:
            raise failures[0]

    def run(self, client: Callable[[], Result]) -> Result:
        try:
            return client()
        except BaseException:
            self.ended.set()
            raise

    def go_on(self, seconds: float) -> None:
        """Lets the clients work, and raises the failure of any of them."""
        if self.ended.wait(seconds):
            self.finish()

    def finish(self) -> list[Result]:
        """Ends the clients, and returns their results."""
        self.ended.set()
        return [run.result() for run in self.runs]


def repeating(steps: Iterable[Callable[[], object]], pause: float, ended: threading.Event | None = None) -> Load[None]:
    """A load whose clients each repeat one step, with a pause before it."""
    is_over = ended or threading.Event()

    def repeat(step: Callable[[], object]) -> None:
        while not is_over.wait(pause):
            step()

    return Load([functools.partial(repeat, step) for step in steps], is_over)


def interrupt(*_: object) -> None:
    """Treats the first SIGTERM as Ctrl-C. `timeout` sends a second one, which would break off the cleanup."""
    signal.signal(signal.SIGTERM, lambda *_: None)
    signal.raise_signal(signal.SIGINT)


class Testbed(contextlib.ExitStack):
    """Owns the processes of a drill, and ends them with its `with` block, also after a failure or SIGTERM.

    Without a `directory` it makes a temporary one, and shows the ends of the logs after a failure.
    `patience` is the seconds in which a node must be ready, a change committed, or the cluster settled.
    """

    def __init__(self, program: str, directory: Path | None = None, patience: int = 60) -> None:
        super().__init__()
        self.program, self.patience, self.is_temporary = program, patience, directory is None
        self.directory = directory or Path(self.enter_context(tempfile.TemporaryDirectory(prefix="drill-")))
        self.environment = dict(os.environ)

        self.lock, self.closed = threading.Lock(), threading.Event()
        self.processes: list[subprocess.Popen[Any]] = []
        signal.signal(signal.SIGINT, signal.default_int_handler)
        signal.signal(signal.SIGTERM, interrupt)

    def spawn(self, command: Sequence[str], log: Path | None = None, **options: Any) -> subprocess.Popen[Any]:
        with self.lock, contextlib.ExitStack() as files:
            require(not self.closed.is_set(), "the drill has ended")
            if log:
                options["stdout"] = options["stderr"] = files.enter_context(log.open("a"))
            process = subprocess.Popen(command, **{"env": self.environment, **options})
            self.processes = [each for each in self.processes if each.returncode is None] + [process]
            return process

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        with self.lock:
            self.closed.set()
        for process in self.processes:
            process.kill()
        for process in self.processes:
            process.wait(self.patience)

        if self.is_temporary and isinstance(error, Exception):
            for log in sorted(self.directory.glob("*.log")):
                print(f"{log.name}:\n{log.read_text(errors='replace')[-2000:]}", file=sys.stderr)
        super().__exit__(kind, error, trace)


class Node:
    """A node that can be started again and again, with the same addresses and data.

    `addresses` are those for HTTP and for the cluster. `certificates` is a directory of `cert create`: with it the node
    requires TLS and logins, and is asked as the operator.
    """

    answer_seconds: float = 60
    command_seconds: float = 3600
    process: subprocess.Popen[bytes]

    def __init__(
        self,
        testbed: Testbed,
        name: str,
        settings: Sequence[str] = (),
        seed: "Node | None" = None,
        *,
        addresses: tuple[str, str] | None = None,
        namespace: str = "",
        certificates: Path | None = None,
    ) -> None:
        self.testbed, self.name, self.settings, self.seed = testbed, name, list(settings), seed
        self.program, self.environment, self.namespace = testbed.program, dict(testbed.environment), namespace
        self.data, self.log = testbed.directory / name, testbed.directory / f"{name}.log"
        self.http, self.cluster = addresses or (free_address(), free_address())
        self.url = f"{'https' if certificates else 'http'}://{self.http}"
        # Variables that the node gets, but not the commands that ask it.
        self.own_environment: dict[str, str] = {}

        self.starts = 0
        # How often `supervise` has found the node ended. It does not start it while another thread has the lock.
        self.ends, self.lock = 0, threading.RLock()
        self.local = threading.local()

        self.tls: ssl.SSLContext | None = None
        if certificates:
            self.settings += ["security.required=true", f"security.certificates={certificates / name}"]
            self.environment["RINGWORK_CERTIFICATES"] = str(operator := certificates / "operator")
            self.tls = ssl.create_default_context(cafile=operator / "authority.pem")
            self.tls.load_cert_chain(operator / "certificate.pem", operator / "key.pem")

    def spawn(self, *flags: str) -> None:
        """Starts the process, and does not wait for it."""
        # `ip netns exec` execs the program, so signals reach the node itself.
        command = ["ip", "netns", "exec", self.namespace] if self.namespace else []
        command += [self.program, "start", "--name", self.name, "--data-dir", str(self.data)]
        command += ["--http", self.http, "--cluster", self.cluster]
        command += ["--join", self.seed.cluster] if self.seed else []
        command += [word for setting in self.settings for word in ("--set", setting)]

        self.process = self.testbed.spawn([*command, *flags], self.log, env=self.environment | self.own_environment)
        self.starts += 1

    def start(self, *flags: str) -> None:
        self.spawn(*flags)
        self.wait_ready()

    def runs(self) -> bool:
        return self.starts > 0 and self.process.poll() is None

    def stop(self, how: signal.Signals = signal.SIGTERM, seconds: float | None = None) -> int:
        """Waits for the end, and returns the exit code."""
        process = self.process
        process.send_signal(how)
        return process.wait(seconds or self.testbed.patience)

    def kill(self) -> None:
        self.stop(signal.SIGKILL)

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        self.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)

    def supervise(self, restart: Callable[[], None], after_seconds: float) -> None:
        """Acts as a service manager from now on: calls `restart` whenever the node has ended."""
        closed = self.testbed.closed

        def watch() -> None:
            try:
                while not closed.wait(0.02):
                    if not self.runs():
                        self.ends += 1
                        if not closed.wait(after_seconds):
                            with self.lock:
                                restart()
            except Failure:
                if not closed.is_set():
                    raise

        thread = threading.Thread(target=watch, daemon=True)
        thread.start()
        self.testbed.callback(thread.join, self.testbed.patience)

    @contextlib.contextmanager
    def stopped(self, how: signal.Signals, seconds: float = 120) -> Iterator[None]:
        """Keeps a supervised node down."""
        with self.lock:
            self.stop(how, seconds)
            yield

    def connection(self) -> Connection:
        """Each thread has one of its own."""
        if not hasattr(self.local, "connection"):
            self.local.connection = Connection(self.url, self.answer_seconds, self.tls)
        connection: Connection = self.local.connection
        return connection.fresh()

    def ask(self, method: str, path: str, body: object = None, headers: Headers = None) -> Answer:
        return self.connection().ask(method, path, body, headers)

    def must(self, method: str, path: str, body: object = None, headers: Headers = None) -> Answer:
        return self.connection().must(method, path, body, headers)

    def json(self, path: str) -> Any:
        return self.must("GET", path).json()

    def launch(self, *words: str, **options: Any) -> subprocess.Popen[Any]:
        """Starts a command that asks this node. The options are those of `Popen`."""
        return self.testbed.spawn([self.program, *words, "--node", self.url], **{"env": self.environment, **options})

    def attempt(self, *words: str) -> subprocess.CompletedProcess[str]:
        with self.launch(*words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
            try:
                output, errors = process.communicate(timeout=self.command_seconds)
            finally:
                process.kill()
        return subprocess.CompletedProcess(words, process.returncode, output, errors)

    def run(self, *words: str) -> str:
        """Runs a command that must succeed, and returns its output."""
        done = self.attempt(*words)
        require(not done.returncode, f"`{' '.join(words)}` at {self.name}: {done.stdout[-2000:]}{done.stderr}")
        return done.stdout

    def is_ready(self) -> bool:
        return self.ask("GET", "/health/ready").status == 200

    def is_settled(self) -> bool:
        answer = self.ask("GET", "/admin/status")
        return answer.status == 200 and answer.json()["settled"] is True

    def wait_ready(self, path: str = "/health/ready") -> None:
        def answers() -> bool:
            require(self.runs(), f"{self.name} has ended with {self.process.returncode}")
            return self.ask("GET", path).status == 200

        wait_until(f"{self.name} answers {path}", answers, self.testbed.patience)

    def wait_settled(self, seconds: int | None = None) -> None:
        self.run("wait", "settled", "--timeout", f"{seconds or self.testbed.patience}s")

    def plans(self, changes: int) -> bool:
        """Plans the staged joins and leaves, and returns whether there are that many."""
        plan = self.ask("POST", "/admin/cluster/plan")
        return plan.status == 200 and len(plan.json()["changes"]) == changes

    def commits(self, changes: int) -> bool:
        return self.plans(changes) and self.ask("POST", "/admin/cluster/commit").status == 200

    def commit(self, changes: int) -> None:
        wait_until(f"{self.name} commits {changes} changes", lambda: self.commits(changes), self.testbed.patience, 0.1)


def start_all(nodes: Sequence[Node]) -> None:
    for node in nodes:
        node.spawn()
    for node in nodes:
        node.wait_ready()


def kill_all(nodes: Sequence[Node]) -> None:
    """Kills them at the same moment."""
    for node in nodes:
        node.process.kill()
    for node in nodes:
        node.kill()


def settle(nodes: Sequence[Node], seconds: int | None = None) -> None:
    for node in nodes:
        node.wait_settled(seconds)


def form(nodes: Sequence[Node], settle_seconds: int | None = None) -> None:
    """Starts new nodes, joins them to the first, and waits until the cluster is settled."""
    first, *others = nodes
    for node in others:
        node.seed = first

    first.start()
    start_all(others)
    if others:
        first.commit(len(others))
    settle(nodes, settle_seconds)


def start_cluster(testbed: Testbed, size: int, settings: Sequence[str] = (), settle_seconds: int | None = None) -> list[Node]:
    nodes = [Node(testbed, f"n{number + 1}", settings) for number in range(size)]
    form(nodes, settle_seconds)
    return nodes


def create_certificates(testbed: Testbed, name: str, hosts: Mapping[str, str]) -> Path:
    """Creates an authority, and certificates for its operator and for nodes with these names and hosts."""
    directory = testbed.directory / name
    command = [testbed.program, "cert", "create", "--out", str(directory), *map("=".join, hosts.items())]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, timeout=testbed.patience)
    return directory


def bench(nodes: Sequence[Node], *arguments: object) -> Any:
    """Sends chat messages for a short time, and returns the figures."""
    command = [nodes[0].program, "bench", "chat", "--node", ",".join(node.url for node in nodes), "--json"]
    command += ["--users", str(BENCH_USERS), "--duration", f"{BENCH_SECONDS}s", "--warmup", "100ms", *map(str, arguments)]
    return json.loads(subprocess.run(command, check=True, capture_output=True, timeout=Node.command_seconds).stdout)["node"]
