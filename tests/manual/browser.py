"""One tab of headless Chromium, driven over the pipe of its DevTools protocol."""

import json
import socket
import subprocess
from collections.abc import Callable
from pathlib import Path

# Chromium reads commands from descriptor 3 and answers on 4. Its sandbox does not start as root, which CI may be.
LAUNCH = """exec chromium --headless --no-sandbox --disable-dev-shm-usage --disable-background-networking \
    --host-resolver-rules='MAP * ~NOTFOUND, EXCLUDE 127.0.0.1' --no-proxy-server \
    --remote-debugging-pipe --user-data-dir="$0" 3<&0 4>&0 </dev/null >"$0.log" 2>&1"""


class BrowserError(Exception):
    pass


class Tab:
    def __init__(self, url: str, profile: Path, spawn: Callable[..., subprocess.Popen], answer_seconds: float):
        """`spawn` starts a process, and is responsible for ending it."""
        self.log = Path(f"{profile}.log")
        self.unread = b""
        self.last_id = 0
        self.session: dict[str, str] = {}

        self.pipe, other_end = socket.socketpair()
        self.pipe.settimeout(answer_seconds)
        with other_end:
            spawn(["bash", "-c", LAUNCH, str(profile)], stdin=other_end)

        target = self.ask("Target.createTarget", url="about:blank")
        self.session = self.ask("Target.attachToTarget", targetId=target["targetId"], flatten=True)
        self.ask("Page.navigate", url=url)

    def text(self) -> str:
        return self.evaluate("document.body?.innerText ?? ''")

    def click(self, label: str) -> None:
        buttons = "[...document.querySelectorAll('button')]"
        self.evaluate(f"{buttons}.find((button) => button.innerText === {json.dumps(label)}).click()")

    def evaluate(self, expression: str) -> str:
        outcome = self.ask("Runtime.evaluate", expression=expression)
        if "exceptionDetails" in outcome:
            raise BrowserError(f"{expression}: {outcome['result']['description']}")
        return outcome["result"].get("value", "")

    def ask(self, method: str, **parameters) -> dict:
        self.last_id += 1
        request = {"id": self.last_id, "method": method, "params": parameters, **self.session}

        try:
            self.pipe.sendall(json.dumps(request).encode() + b"\0")
            answer = self.next_message()
            while answer.get("id") != self.last_id:
                answer = self.next_message()
        except OSError as error:
            raise BrowserError(f"Chromium does not answer: {error}\n{self.log.read_text()}") from error

        if "error" in answer:
            raise BrowserError(f"{method}: {answer['error']}")
        return answer["result"]

    def next_message(self) -> dict:
        while b"\0" not in self.unread:
            received = self.pipe.recv(65536)
            if not received:
                raise ConnectionError("it has closed the pipe")
            self.unread += received

        message, self.unread = self.unread.split(b"\0", 1)
        return json.loads(message)
