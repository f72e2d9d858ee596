"""Uses the commands that need a terminal in a pseudo-terminal, and looks at the screen that an emulator shows."""

import json
import os
import select
import sys
import termios
import threading
import time
from pathlib import Path

import pyte

sys.path.insert(0, str(Path(__file__).parent.parent / "drills"))
from nodes import Testbed, kill_all, start_cluster


class Terminal:
    def __init__(self, node, *words, rows=12, columns=60):
        self.screen = pyte.Screen(columns, rows)
        self.stream = pyte.ByteStream(self.screen)
        self.outside, inside = os.openpty()
        termios.tcsetwinsize(inside, (rows, columns))
        streams = {"stdin": inside, "stdout": inside, "stderr": inside}
        self.process = node.launch(*words, env=os.environ | {"TERM": "xterm"}, **streams)

    def type(self, text):
        os.write(self.outside, text.encode())

    def wait_for(self, text, rows=slice(None)):
        """What the program writes after the text may not be on the screen yet."""
        deadline = time.monotonic() + 60
        while text not in "\n".join(self.screen.display[rows]):
            assert time.monotonic() < deadline, "\n".join([f"no {text!r} in", *self.screen.display])
            if select.select([self.outside], [], [], 1)[0]:
                self.stream.feed(os.read(self.outside, 65536))


def status_fits(node):
    terminal = Terminal(node, "status", "--watch", rows=6, columns=40)
    terminal.wait_for("Ctrl-C")
    assert [row[:10] for row in terminal.screen.display[:5]] == [f"{row[:10]:10}" for row in node.run("status").split("\n")[:5]]
    assert all(row.endswith(" ") for row in terminal.screen.display), "a long line has its end in the last column"
    terminal.process.kill()


def rollback_asks(node, backups):
    node.run("kv", "put", "b", "k", "old")
    node.run("backup", backups)
    node.run("kv", "put", "b", "k", "new")
    for answer, code, value in [("no", 1, "new"), ("yes", 0, "old")]:
        terminal = Terminal(node, "restore", backups, "--rollback", "--only", "bucket:b")
        terminal.wait_for("1 changed: b/k")
        terminal.type(answer + "\n")
        assert (terminal.process.wait(60), node.run("kv", "get", "b", "k").strip()) == (code, value)


def chat_outlasts_its_node(own, other):
    other.run("chat", "send", "ann", "earlier")
    terminal = Terminal(own, "chat", "open", "ann", "--from", "bob")
    terminal.wait_for("earlier")

    terminal.type("hel")
    terminal.wait_for("> hel")
    other.run("chat", "send", "ann", "meanwhile")
    terminal.wait_for("meanwhile")
    terminal.wait_for("> hel", rows=slice(-1, None))
    assert terminal.screen.display[-1].strip() == "> hel"
    terminal.type("lo\n")
    terminal.wait_for("bob  hello")
    assert "".join(terminal.screen.display).count("hello") == 1

    own.kill()
    terminal.type("again\n")
    terminal.wait_for("bob  again")
    terminal.type("\x04")
    assert terminal.process.wait(60) == 0
    texts = [line.split()[-1] for line in other.run("chat", "get", "ann").splitlines()]
    assert texts == ["earlier", "meanwhile", "hello", "again"], texts


def chat_takes_what_is_typed(node):
    terminal = Terminal(node, "chat", "open", "bea", rows=24, columns=200)
    terminal.wait_for(">")
    long = "word " * 1000
    left, up, delete = "\x1b[D", "\x1b[A", "\x7f"
    typed = [f"grün{delete * 2}ün\t!", f"ac{left}b", f"{up}d", long + "1", long + "2", "\x1b[200~two\rlines\x1b[201~", "END"]
    typist = threading.Thread(target=terminal.type, args=["\r".join(typed) + "\r"], daemon=True)
    typist.start()
    terminal.wait_for("  END")
    terminal.type("\x03")
    assert terminal.process.wait(60) == 130
    assert termios.tcgetattr(terminal.outside)[3] & termios.ECHO, "the terminal is as it was"

    terminal = Terminal(node, "chat", "open", "bea", rows=24, columns=200)
    terminal.wait_for("  END")
    terminal.process.terminate()
    assert terminal.process.wait(60) == 143 and termios.tcgetattr(terminal.outside)[3] & termios.ECHO

    lines = node.run("chat", "get", "bea", "--json").splitlines()
    texts = [message["text"] for line in lines for message in json.loads(line).get("messages", [json.loads(line)])]
    assert texts == ["grün\t!", "abc", "abcd", long + "1", long + "2", "two\nlines", "END"], [text[-20:] for text in texts]


def chat_reports_an_unsent_line(nodes):
    terminal, interrupted = (Terminal(nodes[0], "chat", "open", "ann", rows=40, columns=200) for _ in range(2))
    terminal.wait_for("again")
    interrupted.wait_for("again")
    kill_all(nodes)

    interrupted.type("hasty\n")
    interrupted.type("\x03")
    interrupted.wait_for("not confirmed: the last 1")

    terminal.type("lost\n")
    terminal.wait_for("not confirmed: lost")
    terminal.type("\x04")
    assert terminal.process.wait(60) == 1


with Testbed(sys.argv[1]) as testbed:
    first, *others = start_cluster(testbed, 3, ["cluster.ring_size=12"], settle_seconds=120)

    status_fits(first)
    rollback_asks(first, f"{testbed.directory}/backups")
    chat_takes_what_is_typed(first)
    chat_outlasts_its_node(*others)
    chat_reports_an_unsent_line([first, *others])
    print("the commands work in a terminal")
