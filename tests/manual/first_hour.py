#!/usr/bin/env python3
"""Follows the README and the two tutorials word for word, each in an empty directory.

    tests/manual/first_hour.py PROGRAM [PAGE...]

PROGRAM is `ringwork` for the commands of the pages. A PAGE is README.md, docs/tutorial.md or docs/tutorial-app.md; the
default is all three. The projects that they create share one build, in CARGO_TARGET_DIR if that is set. The ports of
the pages must be free: 8098 and 8110 to 8131. The second tutorial needs `chromium`.

A `console` block has commands after `$ `, each followed by what it prints, and `^C` for a Ctrl-C. `…` stands for any
text, and a command that shows no output may print anything. For a `rust` or `html` block, the paragraph before it says:

    Add … at the end of `FILE`
    Add … at the end of the [first] `impl` block in `FILE`
    Replace … in `FILE`       each function or struct of the block replaces the one with its name
    Create the file `FILE`

Any other block is code that the project has already, or the example to which that paragraph links. In the prose,
`Open <URL>`, `Click "LABEL"` and `page shows "TEXT"` are followed in a browser, which never reloads its page.

Only the commands that build or test the checkout are left out: plain `cargo test` and `cargo install`. In place of
`cargo run -- start`, which builds the checkout too, PROGRAM is started.
"""

import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from enum import Enum, auto
from pathlib import Path

from browser import BrowserError, Tab

CHECKOUT = Path(__file__).resolve().parents[2]
PAGES = ["README.md", "docs/tutorial.md", "docs/tutorial-app.md"]
PORTS = [8098, 8110, 8111, 8120, 8121, 8130, 8131]
BUILD_SECONDS = 3600
ANSWER_SECONDS = 90


class Treatment(Enum):
    SKIP = auto()
    SERVE = auto()  # keeps a terminal of its own until Ctrl-C
    BUILD = auto()  # may take long
    READ = auto()  # changes nothing, and is repeated until messages and indexes have caught up
    ONCE = auto()


# The first pattern that matches a whole command decides. A command that matches none fails the test.
TREATMENTS = [
    (r"cargo test|cargo install --locked --path \.", Treatment.SKIP),
    (r"cargo run -- start|ringwork dev|\./three-nodes\.sh", Treatment.SERVE),
    (r"cargo test \w+", Treatment.BUILD),
    (r"curl \S+|ringwork chat search .*|target/debug/accounts entities (show|runs) .*|grep .*", Treatment.READ),
    (r"curl .*|ringwork (new|chat|kv|search) .*|cd \w+|\w+=.*", Treatment.ONCE),
    (r"kill -9 \$\(ringwork status --node http://127\.0\.0\.1:.*\)", Treatment.ONCE),
]

# What differs from run to run: ids, times, how many replicas were in time, and the leader of a key.
# The second of each pair replaces the first.
VARYING = [
    (r"\b[0-9A-Z]{32}\b", "ID"),
    (r"\d{4}-\d\d-\d\dT[\d:.]+Z", "TIME"),
    (r'"acks":[23]', "ACKS"),
    (r'(leader +)"n[123]"', r"\1NODE"),
]


class Failure(Exception):
    pass


@dataclass
class Command:
    text: str
    shown: list[str] = field(default_factory=list)

    def treatment(self) -> Treatment:
        for pattern, treatment in TREATMENTS:
            if re.fullmatch(pattern, self.text):
                return treatment
        raise Failure(f"TREATMENTS does not say how to run `{self.text}`")

    def matches(self, printed: str) -> bool:
        parts = normalized("\n".join(self.shown)).split("…")
        pattern = ".*".join(map(re.escape, parts))
        return not self.shown or re.fullmatch(pattern, normalized(printed), re.DOTALL) is not None

    def mismatch(self, printed: str) -> Failure:
        return Failure("\n".join([f"$ {self.text}", "-- the page shows", *self.shown, "-- it printed", printed]))


@dataclass
class Code:
    text: str
    paragraph_before: str


class Interrupt:
    pass


@dataclass
class InBrowser:
    verb: str
    argument: str


Step = Command | Code | Interrupt | InBrowser


def normalized(output: str) -> str:
    for pattern, replacement in VARYING:
        output = re.sub(pattern, replacement, output)
    return "\n".join(line.rstrip() for line in output.strip().splitlines())


def steps_of(page: str) -> list[Step]:
    steps: list[Step] = []
    parts = re.split(r"^ *```(.*)\n", (CHECKOUT / page).read_text(), flags=re.MULTILINE)

    for prose, language, block in zip(parts[0::4], parts[1::4], parts[2::4], strict=False):
        steps += steps_of_prose(prose)
        if language in ("rust", "html"):
            paragraph = prose.strip().split("\n\n")[-1]
            steps.append(Code(block, " ".join(paragraph.split())))
        elif language == "console":
            steps += steps_of_console(block)
        else:
            raise Failure(f"{page}: a block of the kind `{language}` cannot be followed")
    steps += steps_of_prose(parts[-1])

    if not any(isinstance(step, Command) for step in steps):
        raise Failure(f"{page} has no commands")
    if "html" in parts[1::4] and not any(isinstance(step, InBrowser) and step.verb == "page shows" for step in steps):
        raise Failure(f"{page} does not say what its web page shows")
    return steps


def steps_of_prose(prose: str) -> list[InBrowser]:
    phrases = re.findall(r'(Open|Click|page shows) [<"](.+?)[>"]', " ".join(prose.split()))
    return [InBrowser(verb, argument) for verb, argument in phrases]


def steps_of_console(block: str) -> list[Command | Interrupt]:
    steps: list[Command | Interrupt] = []
    for line in block.splitlines():
        if line == "^C":
            steps.append(Interrupt())
        elif line.startswith("$ "):
            command = Command(line[2:])
            command.treatment()  # fails before anything is built
            steps.append(command)
        elif steps and isinstance(steps[-1], Command):
            steps[-1].shown.append(line)
        else:
            raise Failure(f"output without a command: {line}")
    return steps


def items_of(source: str) -> dict[str, str]:
    """The functions and structs of formatted Rust code by their names, each with its attributes."""
    item = r"^(?: *#\[.*\n)*(?P<indent> *)(?:async fn|fn|struct) (?P<name>\w+).*\n(?:.*\n)*?(?P=indent)}\n"
    return {found["name"]: found[0] for found in re.finditer(item, source, re.MULTILINE)}


def replace_items(file: Path, code: str) -> None:
    text = file.read_text()
    old_items = items_of(text)
    new_items = items_of(code)
    if "\n".join(new_items.values()) != code:
        raise Failure(f"only whole functions and structs can be replaced:\n{code}")

    for name, item in new_items.items():
        if name not in old_items:
            raise Failure(f"{file.name} has no `{name}` to replace")
        text = text.replace(old_items[name], item)
    file.write_text(text)


def add_code(file: Path, code: str, *, in_first_impl: bool) -> None:
    text = file.read_text()
    end = text.index("\n}\n", text.index("\nimpl ")) + 1 if in_first_impl else len(text)
    file.write_text(f"{text[:end]}\n{code}{text[end:]}")


def require_lines(file: Path, code: str) -> None:
    known = {"// …", *(line.strip() for line in file.read_text().splitlines())}
    if unknown := [line for line in code.splitlines() if line.strip() not in known]:
        raise Failure("\n".join([f"{file.name} does not have these lines:", *unknown]))


def wait_until(condition, seconds: float) -> bool:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.05)
    return True


def signal_group(process: subprocess.Popen, number: int) -> None:
    with suppress(ProcessLookupError):
        os.killpg(process.pid, number)


class Reader:
    """Somebody with one terminal for commands, another one for each command that serves, and a browser."""

    def __init__(self, scratch: Path, environment: dict[str, str], cleanup: ExitStack):
        self.scratch = scratch
        self.environment = environment
        self.cleanup = cleanup
        self.servers: list[subprocess.Popen] = []
        self.tab: Tab | None = None

        empty = scratch / "empty"
        empty.mkdir()
        self.shell = self.spawn(["bash", "-o", "pipefail"], cwd=empty, stdin=subprocess.PIPE, text=True)

    def spawn(self, arguments: list[str], **options) -> subprocess.Popen:
        """Starts a process group, which is killed in the end."""
        process = subprocess.Popen(arguments, env=self.environment, start_new_session=True, **options)
        self.cleanup.callback(process.wait)
        self.cleanup.callback(signal_group, process, signal.SIGKILL)
        return process

    def enter(self, text: str, seconds: float = ANSWER_SECONDS) -> tuple[bool, str, str]:
        """Whether the command has succeeded, its output, and its errors."""
        output, errors, status = (self.scratch / name for name in ["output", "errors", "status"])
        status.write_text("")
        self.shell.stdin.write(f"{{ {text}\n}} </dev/null >'{output}' 2>'{errors}'; echo $? >'{status}'\n")
        self.shell.stdin.flush()

        wait_until(lambda: status.read_text() or self.shell.poll() is not None, seconds)
        if not status.read_text():
            raise Failure(f"`{text}` has not ended\n{errors.read_text()}")
        return status.read_text().strip() == "0", output.read_text(), errors.read_text()

    def directory(self) -> Path:
        return Path(self.enter("pwd")[1].strip())

    def run(self, command: Command) -> None:
        treatment = command.treatment()
        print(f"$ {command.text}" + ("   (skipped)" if treatment is Treatment.SKIP else ""), flush=True)
        if treatment is Treatment.SKIP:
            return
        if treatment is Treatment.SERVE:
            self.serve(command)
            return

        printed = ""

        def attempt() -> bool:
            nonlocal printed
            seconds = BUILD_SECONDS if treatment is Treatment.BUILD else ANSWER_SECONDS
            # The projects share one build, so their programs are not in their own `target`.
            text = command.text.replace("target/debug/", '"$CARGO_TARGET_DIR"/debug/')
            succeeded, output, errors = self.enter(text, seconds)
            printed = output + errors
            return succeeded and command.matches(output)

        if not wait_until(attempt, ANSWER_SECONDS if treatment is Treatment.READ else -1):
            raise command.mismatch(printed)

    def serve(self, command: Command) -> None:
        text = command.text.replace("cargo run -- ", "ringwork ")
        output, errors = (self.scratch / f"{name}-{len(self.servers)}" for name in ["output", "errors"])
        with output.open("w") as stdout, errors.open("w") as stderr:
            server = self.spawn(
                ["bash", "-c", text], cwd=self.directory(), stdin=subprocess.DEVNULL, stdout=stdout, stderr=stderr
            )
        self.servers.append(server)

        # Like a reader, go on once it has suggested something to try.
        def is_ready() -> bool:
            return "try in another terminal" in output.read_text()

        wait_until(lambda: is_ready() or server.poll() is not None, BUILD_SECONDS)
        if not is_ready() or not command.matches(output.read_text()):
            raise command.mismatch(errors.read_text() + output.read_text())

    def interrupt(self) -> None:
        """Presses Ctrl-C in the terminal that was opened last."""
        print("^C", flush=True)
        server = self.servers.pop()
        signal_group(server, signal.SIGINT)
        if not wait_until(lambda: server.poll() is not None, ANSWER_SECONDS):
            raise Failure(f"Ctrl-C does not stop `{server.args[-1]}`")

    def follow(self, code: Code) -> None:
        project = self.directory()
        paragraph = code.paragraph_before

        if found := re.search(r"Add [^.]* at the end of (the (?:first )?`impl` block in )?`(src/\w+\.rs)`", paragraph):
            add_code(project / found[2], code.text, in_first_impl=bool(found[1]))
        elif found := re.search(r"Replace [^.]* in `(src/\w+\.rs)`", paragraph):
            replace_items(project / found[1], code.text)
        elif found := re.search(r"Create the file `(\w+/\w+\.\w+)`", paragraph):
            file = project / found[1]
            file.parent.mkdir(exist_ok=True)
            file.write_text(code.text)
        elif found := re.search(r"examples/\w+\.rs", paragraph):
            require_lines(CHECKOUT / found[0], code.text)
        else:
            require_lines(project / "src/main.rs", code.text)

        if found:
            print(f"({found[0]})", flush=True)

    def browse(self, step: InBrowser) -> None:
        print(f"({step.verb}: {step.argument})", flush=True)
        if step.verb == "Open":
            profile = Path(tempfile.mkdtemp(dir=self.scratch))
            self.tab = Tab(step.argument, profile, self.spawn, ANSWER_SECONDS)
        elif self.tab is None:
            raise Failure("the browser has no page open")
        elif step.verb == "Click":
            self.tab.click(step.argument)
        elif not wait_until(lambda: step.argument in self.tab.text(), ANSWER_SECONDS):
            raise Failure(f'the browser does not show "{step.argument}", but:\n{self.tab.text()}')


def refuse_taken_ports() -> None:
    """Or the commands would change and kill nodes that somebody else has started."""
    for port in PORTS:
        with socket.socket() as listener:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                listener.bind(("127.0.0.1", port))
            except OSError as error:
                raise Failure(f"the pages need port {port}: {error}") from error


def environment_with(program: Path, scratch: Path) -> dict[str, str]:
    (scratch / "bin").mkdir()
    (scratch / "bin/ringwork").symlink_to(program)

    environment = {name: value for name, value in os.environ.items() if not name.startswith("RINGWORK_")}
    environment["PATH"] = f"{scratch / 'bin'}:{os.environ['PATH']}"
    environment["CARGO_TARGET_DIR"] = str(Path(os.environ.get("CARGO_TARGET_DIR", scratch / "target")).resolve())
    return environment


def main(program: Path, chosen: list[str]) -> None:
    pages = {page: steps_of(page) for page in chosen}

    with tempfile.TemporaryDirectory() as scratch:
        environment = environment_with(program, Path(scratch))
        for page, steps in pages.items():
            print(f"== {page}", flush=True)
            refuse_taken_ports()
            with ExitStack() as cleanup:
                reader = Reader(Path(tempfile.mkdtemp(dir=scratch)), environment, cleanup)
                for step in steps:
                    if isinstance(step, Command):
                        reader.run(step)
                    elif isinstance(step, Code):
                        reader.follow(step)
                    elif isinstance(step, InBrowser):
                        reader.browse(step)
                    else:
                        reader.interrupt()
                while reader.servers:
                    reader.interrupt()
    print("the pages work as they are written")


if __name__ == "__main__":
    if len(sys.argv) < 2 or not set(sys.argv[2:]) <= set(PAGES):
        sys.exit(__doc__)
    # So that the nodes are ended in this case, too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    try:
        main(Path(sys.argv[1]).resolve(strict=True), sys.argv[2:] or PAGES)
    except (Failure, BrowserError) as failure:
        sys.exit(f"FAILED {failure}")
