"""Real S3 servers on loopback, and a proxy that makes them slow and unreliable."""

import collections
import contextlib
import dataclasses
import hashlib
import hmac
import itertools
import random
import secrets
import shutil
import subprocess
import threading
import time
import urllib.parse
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from xml.etree import ElementTree

from nodes import Answer, Connection, Testbed, free_address, require, wait_until

SERVERS = ["garage", "minio"]
BUCKET = "backups"
REGION = "us-east-1"
DELAY_SECONDS = 0.05
WRITE_FAULTS = ["cut upload", "503", "lost answer"]
READ_FAULTS = ["cut download", "503"]


class Server:
    """Has one empty bucket. The testbed's AWS_* variables lead to it, so start it before the nodes."""

    def __init__(self, testbed: Testbed, kind: str, address: str | None = None) -> None:
        require(shutil.which(kind), f"{kind} is not on the PATH; conda-forge has the packages garage and minio-server")
        self.testbed = testbed
        self.address = address or free_address()
        self.url = f"http://{self.address}"
        self.key = f"GK{secrets.token_hex(12)}"
        self.secret = secrets.token_hex(32)

        # No variable of the caller may lead to another server.
        self.environment = {
            name: value
            for name, value in testbed.environment.items()
            if not name.startswith(("AWS_", "GARAGE_", "MINIO_")) and not name.lower().endswith("_proxy")
        }
        self.environment.update(AWS_ACCESS_KEY_ID=self.key, AWS_SECRET_ACCESS_KEY=self.secret, AWS_REGION=REGION, AWS_ENDPOINT_URL=self.url)
        testbed.environment = dict(self.environment)

        self.home = testbed.directory / kind
        self.home.mkdir()
        {"garage": self.start_garage, "minio": self.start_minio}[kind]()
        wait_until(f"{kind} creates a bucket", lambda: self.ask("PUT").ok, testbed.patience, 0.2)

    def start_garage(self) -> None:
        rpc = free_address()
        settings = self.home / "garage.toml"
        settings.write_text(f"""
            metadata_dir = "{self.home}/metadata"
            data_dir = "{self.home}/data"
            replication_factor = 1
            compression_level = "none"
            rpc_bind_addr = "{rpc}"
            rpc_public_addr = "{rpc}"
            rpc_secret = "{secrets.token_hex(32)}"

            [s3_api]
            api_bind_addr = "{self.address}"
            s3_region = "{REGION}"
        """)

        command = ["garage", "--config", str(settings)]
        environment = self.environment | {"RUST_LOG": "warn"}
        self.testbed.spawn([*command, "server"], self.home.with_suffix(".log"), env=environment)
        wait_until("garage answers", lambda: self.ask("GET").arrived, self.testbed.patience, 0.1)

        def garage(*words: str) -> str:
            return subprocess.check_output([*command, *words], env=environment, text=True, timeout=self.testbed.patience)

        garage("layout", "assign", "--zone", "drill", "--capacity", "100G", garage("node", "id", "--quiet").split("@")[0])
        garage("layout", "apply", "--version", "1")
        garage("key", "import", "--yes", self.key, self.secret)
        garage("key", "allow", "--create-bucket", self.key)

    def start_minio(self) -> None:
        environment = self.environment | {
            "HOME": str(self.home),
            "MINIO_ROOT_USER": self.key,
            "MINIO_ROOT_PASSWORD": self.secret,
            "MINIO_BROWSER": "off",
            "MINIO_UPDATE": "off",
            "MINIO_CALLHOME_ENABLE": "off",
        }
        command = ["minio", "server", "--quiet", "--address", self.address, str(self.home / "data")]
        self.testbed.spawn(command, self.home.with_suffix(".log"), env=environment)

    def ask(self, method: str, name: str = "", parameters: dict[str, str] | None = None) -> Answer:
        """Sends a signed request without a body, for an object or for the bucket."""
        path = urllib.parse.quote(f"/{BUCKET}/{name}" if name else f"/{BUCKET}")
        query = urllib.parse.urlencode(sorted((parameters or {}).items()), quote_via=urllib.parse.quote)
        now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        empty = hashlib.sha256().hexdigest()
        headers = {"host": self.address, "x-amz-content-sha256": empty, "x-amz-date": now}

        signed = ";".join(headers)
        scope = f"{now[:8]}/{REGION}/s3/aws4_request"
        request = "\n".join([method, path, query, *map(":".join, headers.items()), "", signed, empty])
        signature = f"AWS4{self.secret}".encode()
        for part in [*scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashlib.sha256(request.encode()).hexdigest()}"]:
            signature = hmac.digest(signature, part.encode(), "sha256")
        headers["authorization"] = f"AWS4-HMAC-SHA256 Credential={self.key}/{scope}, SignedHeaders={signed}, Signature={signature.hex()}"

        with contextlib.closing(Connection(self.url)) as connection:
            return connection.ask(method, f"{path}?{query}".rstrip("?"), None, headers)

    def objects(self, prefix: str) -> list[str]:
        names: list[str] = []
        parameters = {"list-type": "2", "prefix": prefix}
        while True:
            answer = self.ask("GET", "", parameters)
            require(answer.ok, f"the listing has failed: {answer}")
            page = ElementTree.fromstring(answer.body)
            names += [key.text or "" for key in page.findall("{*}Contents/{*}Key")]

            token = page.findtext("{*}NextContinuationToken")
            if not token:
                return names
            parameters["continuation-token"] = token


@dataclasses.dataclass
class Request:
    """As the program has signed it."""

    method: str
    path: str
    body: bytes
    headers: dict[str, str]


def error(status: int, code: str) -> Answer:
    return Answer(status, f"<Error><Code>{code}</Code><Message>The proxy says so.</Message></Error>".encode())


class Proxy:
    """Delays and counts all requests, and spoils `fault_share` of them. The testbed's AWS_* variables lead to it."""

    def __init__(self, server: Server) -> None:
        self.upstream = server.url
        self.address = free_address()
        self.fault_share = 0.0
        self.delay_seconds = DELAY_SECONDS
        self.is_away = False
        # It may answer in the server's place.
        self.rule: Callable[[Request], Answer | None] = lambda _: None

        self.lock = threading.Lock()
        self.requests = collections.Counter[str]()
        self.faults = collections.Counter[str]()
        self.later_pages = 0
        self.due = collections.defaultdict[str, float](float)
        self.next_faults = {"PUT": itertools.cycle(WRITE_FAULTS), "GET": itertools.cycle(READ_FAULTS)}

        self.listener = Listener(self)
        server.testbed.environment["AWS_ENDPOINT_URL"] = f"http://{self.address}"
        server.testbed.callback(lambda: self.listener.close())

    def admit(self, method: str, path: str) -> str:
        """Counts a request, and returns its fault, if it gets one."""
        with self.lock:
            self.requests["LIST" if "list-type=" in path else method] += 1
            self.later_pages += "continuation-token=" in path

            # Unlike a throw of dice for each request, this cannot spare a short run.
            self.due[method] += random.uniform(0, 2 * self.fault_share)
            if self.due[method] < 1:
                return ""

            self.due[method] -= 1
            fault = next(self.next_faults[method]) if method in self.next_faults else "503"
            self.faults[fault] += 1
            return fault

    def counted(self) -> collections.Counter[str]:
        with self.lock:
            return self.requests.copy()

    @contextlib.contextmanager
    def away(self) -> Iterator[None]:
        """Refuses new connections, and breaks the others at their next request."""
        self.is_away = True
        self.listener.close()
        yield
        self.is_away = False
        self.listener = Listener(self)


class Listener(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, proxy: Proxy) -> None:
        host, port = proxy.address.split(":")
        super().__init__((host, int(port)), Relay)
        self.proxy = proxy
        threading.Thread(target=self.serve_forever, args=[0.1], daemon=True).start()

    def close(self) -> None:
        self.shutdown()
        self.server_close()


class Relay(BaseHTTPRequestHandler):
    """One connection. The headers of requests pass unchanged, because they are signed."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Listener

    def handle(self) -> None:
        self.upstream = Connection(self.server.proxy.upstream)
        with contextlib.closing(self.upstream), contextlib.suppress(OSError):
            super().handle()

    def relay(self) -> None:
        length = int(self.headers.get("content-length", 0))
        body = self.rfile.read(length)
        if self.server.proxy.is_away or len(body) < length:
            raise ConnectionAbortedError

        fault = self.server.proxy.admit(self.command, self.path)
        time.sleep(self.server.proxy.delay_seconds)
        if ruled := self.server.proxy.rule(Request(self.command, self.path, body, dict(self.headers))):
            return self.reply(ruled)
        if fault == "503":
            return self.reply(error(503, "SlowDown"))
        if fault == "cut upload":
            self.upstream.fresh().http.request(self.command, self.path, body[: length // 2], dict(self.headers))
            raise ConnectionAbortedError

        answer = self.upstream.fresh().ask(self.command, self.path, body or None, dict(self.headers))
        if fault == "lost answer" or not answer.arrived:
            raise ConnectionAbortedError
        self.reply(answer, is_cut=fault == "cut download")

    def reply(self, answer: Answer, is_cut: bool = False) -> None:
        self.send_response_only(answer.status)
        for name, value in {"content-length": str(len(answer.body)), **answer.headers}.items():
            if name != "transfer-encoding":
                self.send_header(name, value)
        self.end_headers()

        if is_cut:
            self.wfile.write(answer.body[: len(answer.body) // 2])
            raise ConnectionAbortedError
        if self.command != "HEAD":
            self.wfile.write(answer.body)

    do_DELETE = do_GET = do_HEAD = do_POST = do_PUT = relay
