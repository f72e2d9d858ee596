#!/usr/bin/env python3
"""One `EventSource` in Chromium follows a chat through a network partition, its healing, and the kill of its node.

    tests/manual/event_source.py target/release/ringwork

The page does no more than the example in docs/chat.md. It reaches the cluster through a load balancer, which prefers
the node that is cut off. Needs root, `ip` and `chromium`.
"""

import contextlib
import json
import select
import socket
import socketserver
import sys
import threading
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "drills"))

from browser import Tab
from network import Network, cut_off, ip
from nodes import Testbed, form, once, require, settle, wait_until

PAGE = b"""HTTP/1.1 200 OK\r\ncontent-type: text/html\r\nconnection: close\r\n\r\n<script>
    const messages = [];
    let opened = 0;
    const stream = new EventSource("/chat/users/ann/stream");
    stream.onopen = () => opened++;
    stream.onmessage = (event) => messages.push(JSON.parse(event.data));
</script>"""


def start_load_balancer(testbed, nodes):
    """Serves the page, and passes other requests to the first of the nodes that runs. Returns its URL."""

    class Forward(socketserver.BaseRequestHandler):
        def handle(self):
            client = self.request
            request = client.recv(65536)
            if not request.startswith(b"GET /chat/"):
                return client.sendall(PAGE)

            host, port = next(node for node in nodes if node.runs()).http.split(":")
            with contextlib.suppress(OSError), socket.create_connection((host, int(port)), 10) as node:
                node.sendall(request)
                other = {client: node, node: client}
                while data := (source := select.select([client, node], [], [])[0][0]).recv(65536):
                    other[source].sendall(data)

    server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Forward)
    server.daemon_threads = True
    threading.Thread(target=server.serve_forever, daemon=True).start()
    testbed.callback(server.shutdown)
    return f"http://127.0.0.1:{server.server_address[1]}/"


def main():
    with Testbed(sys.argv[1]) as testbed:
        network = Network(testbed)
        ip("link set lo up")
        n1, n2, n3 = nodes = [network.add() for _ in range(3)]
        form(nodes)

        tab = Tab(start_load_balancer(testbed, [n3, n1]), testbed.directory / "browser", testbed.spawn, 60)
        wait_until("the stream is open", lambda: tab.evaluate("typeof opened == 'number' && opened > 0"))
        sent = set()

        def send_one(node):
            text = f"{len(sent)}-at-{node.name}"
            request = ("POST", "/chat/users/ann/messages", {"text": text}, once(text))
            wait_until("a send is acknowledged", lambda: node.ask(*request).ok)
            sent.add(text)

        def send(targets, seconds):
            end = time.monotonic() + seconds
            while time.monotonic() < end:
                for node in targets:
                    send_one(node)
                time.sleep(0.2)

        def received():
            return json.loads(tab.evaluate("JSON.stringify(messages)"))

        def has_all():
            return sent <= {message["text"] for message in received()}

        send(nodes, 2)
        with cut_off([n3]):
            send([n1, n3], 15)
            require(not has_all(), "the partition has had no effect")
        send(nodes, 3)
        wait_until("the other side's messages have come", has_all)
        require(tab.evaluate("opened") == 1, "the stream has not stayed open")

        # The node dies before it has heard of the other side's messages, so the browser has to resume behind them.
        settle(nodes)
        with cut_off([n3]):
            send([n2, n3], 15)
            n3.kill()
        send([n1, n2], 5)
        n3.start()
        wait_until("all messages have come", has_all)

        messages = received()
        ids = {(message["text"], message["id"]) for message in messages}
        require(len(ids) == len(sent), "a message has come under two ids, or was never sent")
        require(tab.evaluate("stream.readyState") == 1, "the EventSource is not open")
        late = sum("late" in message for message in messages)
        print(f"all {len(sent)} messages have come, {late} of them late; {len(messages) - len(sent)} were repeated")


if __name__ == "__main__":
    main()
