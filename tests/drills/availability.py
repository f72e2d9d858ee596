#!/usr/bin/env python3
"""Five nodes serve 30 clients while one of them hangs, dies or stops, or while the network splits.

    cargo build --release --example notes
    tests/drills/availability.py target/release/examples/notes              every trouble in turn
    tests/drills/availability.py target/release/examples/notes hang split   these

The example is a whole node with a module of items. With target/release/ringwork, the clients of that module are left out.
Each client repeats one kind of request, always at the same node, and remembers what was acknowledged. The table says how
requests were served at the nodes without trouble; then every node is asked for everything. Ends with 1 if more than one
request of 1000 failed (in a rolling restart: any), if a second passed in which a kind of request was never served, or if
anything was lost, doubled or overtaken. Edits of items count, so they wait for a node that hangs (docs/items.md):
only their results are judged. Needs root and `ip`: the nodes have network namespaces of their own.
"""

import collections
import json
import os
import signal
import sys
import threading
import time
import urllib.parse

from network import Network, cut_off
from nodes import Connection, Testbed, form, require, settle

NODES, CLIENTS_PER_KIND, CLIENT_TIMEOUT_SECONDS, TROUBLE_SECONDS = 5, 3, 5, 10
EDIT = "edit an item"


class Client:
    """One connection to a node. Raises ConnectionError if there is no answer."""

    def __init__(self, node):
        self.node, self.connection = node, Connection(node.url, CLIENT_TIMEOUT_SECONDS)

    def ask(self, *request):
        answer = self.connection.ask(*request)
        if not answer.arrived:
            raise ConnectionError(answer.text)
        return answer.status, answer.headers, answer.body


class Load:
    """Clients that run until stopped, and a record of their responses."""

    def __init__(self, nodes):
        self.nodes, self.lock, self.over, self.begun = nodes, threading.Lock(), threading.Event(), time.monotonic()
        self.requests = []                             # kind, node, start, duration, succeeded, error
        self.messages = collections.defaultdict(dict)  # user: text: acknowledged?
        self.objects = collections.defaultdict(list)   # key: (value or None for a removal, acknowledged?), in order
        self.counters = collections.defaultdict(lambda: [0, 0])  # key: acknowledged, unknown
        kinds = [self.send_keyed, self.send, self.read, self.put_with_context, self.put, self.get, self.delete, self.count]
        # For each name, in order: the value or None for a removal, and whether it was acknowledged.
        self.documents: dict[str, list[tuple[str | None, bool]]] = collections.defaultdict(list)
        self.items: dict[str, list[tuple[str | None, bool]]] = collections.defaultdict(list)
        kinds.append(self.document)
        if Client(nodes[0]).ask("GET", "/notes/nobody")[0] == 200:
            kinds.append(self.item)
        else:
            print("   items are left out: this program is not the example notes")
        self.threads = []
        for position in range(len(kinds) * CLIENTS_PER_KIND):
            kind, node = kinds[position % len(kinds)], nodes[(position + 2 * (position // len(kinds))) % len(nodes)]
            self.threads.append(threading.Thread(target=self.run, args=(kind, node, position)))
            self.threads[-1].start()

    def run(self, kind, node, position):
        client, turn = Client(node), 0
        while not self.over.is_set():
            if client.node.in_trouble:                 # as a load balancer would
                client = Client(next(node for node in self.nodes if not node.in_trouble))
            kind(client, f"{kind.__name__}{position}", turn)
            turn += 1

    def ask(self, kind, good, client, *request):
        """Returns (succeeded, headers, body). A failed request may still have taken effect unless it was refused."""
        begun, was_in_trouble = time.monotonic(), client.node.in_trouble
        try:
            status, headers, body = client.ask(*request)
            done, wrong = status in good, f"{status} {body[:160].decode(errors='replace')}"
        except ConnectionError as error:
            status, headers, body, done, wrong = 0, {}, b"", False, str(error)
        took = time.monotonic() - begun
        if not was_in_trouble and (done or not client.node.in_trouble):
            with self.lock:
                self.requests.append((kind, client.node.name, begun - self.begun, took, done, wrong))
        return done, headers, body

    def post(self, kind, client, user, text, headers):
        request = ("POST", f"/chat/users/{user}/messages", json.dumps({"text": text}))
        done, _, _ = self.ask(kind, (201,), client, *request, {"content-type": "application/json", **headers})
        self.messages[user][text] = done
        return done

    def send_keyed(self, client, name, turn):
        text = f"{name}-{turn}"
        for _ in range(5):                             # retries with the same key store one message
            if self.post("send with a key", client, f"{name}-{turn % 7}", text, {"idempotency-key": text}):
                return

    def send(self, client, name, turn):
        self.post("send", client, f"{name}-{turn % 7}", f"{name}-{turn}", {})

    def read(self, client, name, turn):
        self.ask("read a log", (200,), client, "GET", f"/chat/users/send1-{turn % 7}/messages?limit=5&before=end")

    def write(self, kind, client, key, value, context=None):
        path, headers = f"/buckets/trial/keys/{key}", {"content-type": "text/plain"}
        if context:
            headers["x-riak-vclock"] = context
        request = ("DELETE", path, None) if value is None else ("PUT", path, value)
        done, _, _ = self.ask(kind, (204, 404) if value is None else (204,), client, *request, headers)
        self.objects[key].append((value, done))

    def put(self, client, name, turn):
        self.write("put", client, f"{name}-{turn // 5}", f"{turn}")

    def put_with_context(self, client, name, turn):
        key = f"{name}-{turn // 5}"
        _, headers, _ = self.ask("get", (200, 404), client, "GET", f"/buckets/trial/keys/{key}")
        self.write("put with context", client, key, f"{turn}", headers.get("x-riak-vclock"))

    def get(self, client, name, turn):
        self.ask("get", (200, 404), client, "GET", f"/buckets/trial/keys/put4-{turn // 5}")

    def delete(self, client, name, turn):
        key = f"{name}-{turn // 6}"
        if turn % 2 == 0:
            self.write("put", client, key, f"{turn}")
        elif turn % 4 == 1:
            self.write("delete, no context", client, key, None)
        else:
            _, headers, _ = self.ask("get", (200, 404), client, "GET", f"/buckets/trial/keys/{key}")
            self.write("delete", client, key, None, headers.get("x-riak-vclock"))

    def count(self, client, name, turn):
        key = f"{name}-{turn % 5}"
        done, _, _ = self.ask("count", (200, 204), client, "POST", f"/buckets/sums/counters/{key}", "1")
        self.counters[key][0 if done else 1] += 1

    def document(self, client: Client, name: str, turn: int) -> None:
        key, value = f"{name}-{turn // 5}", None if turn % 3 == 2 else f"{turn}"
        change = {"delete": {"id": key}} if value is None else [{"id": key, "turn_s": value}]
        request = ("POST", "/solr/trial/update", json.dumps(change), {"content-type": "application/json"})
        done, _, _ = self.ask("delete a document" if value is None else "add a document", (200,), client, *request)
        self.documents[key].append((value, done))

    def item(self, client: Client, name: str, turn: int) -> None:
        path, value = f"/notes/{name}-{turn // 5}/note", None if turn % 7 == 6 else f"{turn}"
        kind, method = ("remove an item", "DELETE") if value is None else (EDIT, "PUT")
        done, _, _ = self.ask(kind, (200, 204), client, method, path, value)
        self.items[path].append((value, done))

    def stop(self):
        self.over.set()
        for thread in self.threads:
            thread.join()

    def report(self, since, until, failed_share_max):
        """Prints the table and returns whether the availability targets were met."""
        good = True
        for kind in sorted({request[0] for request in self.requests}):
            rows = [request for request in self.requests if request[0] == kind and since <= request[2] < until]
            failed = [row for row in rows if not row[4]]
            served = {int(row[2] + row[3]) for row in rows if row[4]}
            idle = [second for second in range(int(since) + 1, int(until)) if second not in served]
            worst = max(row[3] for row in rows)
            print(f"   {kind:18} {len(rows):6} requests  {len(failed):3} failed  slowest {worst:5.2f} s", end="")
            print(f"  seconds without one served: {len(idle)}")
            for wrong, count in collections.Counter(row[5] for row in failed).most_common(3):
                print(f"      {count} times {wrong}")
            good &= not idle or kind.endswith("an item")
        rows = [request for request in self.requests if since <= request[2] < until and request[0] != EDIT]
        failed = sum(not row[4] for row in rows)
        print(f"   all: {len(rows)} requests, {100 * (1 - failed / len(rows)):.3f} % served")
        return good and failed <= len(rows) * failed_share_max

    def wrong_at(self, node):
        """Counts, by kind, the differences between a node's final data and the recorded writes."""
        client, wrong = Client(node), collections.Counter()
        for user, sent in self.messages.items():
            found, after = [], ""
            while True:
                page = json.loads(client.ask("GET", f"/chat/users/{user}/messages?limit=1000{after}")[2])
                found += [(message["id"], message["text"]) for message in page["messages"]]
                if not page.get("next"):
                    break
                after = f"&after={page['next']}"
            texts = {text for _, text in found}
            wrong["messages lost"] += sum(done and text not in texts for text, done in sent.items())
            wrong["messages doubled"] += len(found) - len(texts)
            wrong["logs out of order"] += found != sorted(found)
        for key, writes in self.objects.items():
            status, _, body = client.ask("GET", f"/buckets/trial/keys/{key}")
            value = None if status == 404 else body.decode()
            wrong["objects lost or overtaken"] += value not in possible_values(writes)
        for key, (done, unknown) in self.counters.items():
            sum_now = int(client.ask("GET", f"/buckets/sums/counters/{key}")[2])
            wrong["counters wrong"] += not done <= sum_now <= done + unknown
        documents = all_documents(client)
        values = {document["id"]: document["turn_s"] for document in documents}
        wrong["documents doubled"] = len(documents) - len(values)
        for key, writes in self.documents.items():
            wrong["documents lost or overtaken"] += values.get(key) not in possible_values(writes)
        for path, writes in self.items.items():
            item = json.loads(client.ask("GET", path)[2])
            wrong["items lost or overtaken"] += item.get("text") not in possible_values(writes)
            wrong["edits lost or doubled"] += item.get("edits", 0) not in possible_counts(writes)
        return {what: count for what, count in wrong.items() if count}


def all_documents(client: Client) -> list[dict[str, str]]:
    client.ask("POST", "/solr/trial/update?commit=true", "[]", {"content-type": "application/json"})
    documents: list[dict[str, str]] = []
    cursor = "*"
    while True:
        query = urllib.parse.urlencode({"q": "*:*", "sort": "id asc", "rows": 1000, "cursorMark": cursor})
        page = json.loads(client.ask("GET", f"/solr/trial/select?{query}")[2])
        if not page["response"]["docs"]:
            return documents
        documents += page["response"]["docs"]
        cursor = page["nextCursorMark"]


def possible_values(writes: list[tuple[str | None, bool]]) -> set[str | None]:
    """The last acknowledged value, and those that were sent after it."""
    last = max((at for at, (_, done) in enumerate(writes) if done), default=0)
    return {value for value, _ in writes[last:]} | ({None} if not writes[last][1] else set())


def possible_counts(writes: list[tuple[str | None, bool]]) -> set[int]:
    """How many writes there may have been since the last removal."""
    counts = {0}
    for value, done in writes:
        after = {0} if value is None else {count + 1 for count in counts}
        counts = after if done else counts | after
    return counts


def hang(nodes):
    nodes[2].in_trouble = True
    with nodes[2].paused():
        time.sleep(TROUBLE_SECONDS)


def end(node, how):
    node.in_trouble = True
    code = node.stop(how)
    require(code in (0, -signal.SIGKILL), f"{node.name} ended with {code}")


def kill(nodes, how=signal.SIGKILL):
    end(nodes[2], how)
    time.sleep(TROUBLE_SECONDS)
    nodes[2].start()


def stop(nodes):
    kill(nodes, signal.SIGTERM)


def split(nodes):
    with cut_off(nodes[3:]):
        time.sleep(TROUBLE_SECONDS)


def cut(nodes):
    with cut_off([nodes[2]]):
        time.sleep(TROUBLE_SECONDS)


def restart(nodes):
    for node in nodes:
        end(node, signal.SIGTERM)
        node.start()
        node.in_trouble = False
        node.wait_settled()


TROUBLES = {
    "hang": (hang, "a node hangs (SIGSTOP) for 10 s"),
    "kill": (kill, "a node is killed (kill -9), and started 10 s later"),
    "stop": (stop, "a node is stopped (SIGTERM), and started 10 s later"),
    "split": (split, "the network splits three nodes from two for 10 s"),
    "cut": (cut, "one node is cut off from the others for 10 s"),
    "restart": (restart, "all nodes are restarted, one after the other"),
}


def trial(program, name):
    trouble, description = TROUBLES[name]
    print(f"{name}: {description}", flush=True)
    with Testbed(program) as testbed:
        network = Network(testbed)
        nodes = [network.add() for _ in range(NODES)]
        form(nodes)
        several = nodes[0].ask("PUT", "/buckets/sums/props", {"props": {"allow_mult": True}})
        require(several.status == 204, "the bucket of the counters was refused")
        nodes[0].run("search", "index", "create", "trial")

        for node in nodes:
            node.in_trouble = False
        load = Load(nodes)
        try:
            time.sleep(3)
            since = time.monotonic() - load.begun
            trouble(nodes)
            time.sleep(2)
            until = time.monotonic() - load.begun
        finally:
            load.stop()
        good = load.report(since, until, 0 if trouble is restart else 0.001)

        for node in nodes:
            node.wait_ready()
        settle(nodes)
        for node in nodes:
            wrong = load.wrong_at(node)
            good &= not wrong
            print(f"   at {node.name} afterwards: {wrong or 'everything as acknowledged'}", flush=True)
        return good


def main():
    if len(sys.argv) < 2 or any(name not in TROUBLES for name in sys.argv[2:]):
        sys.exit(f"{__doc__}\nTroubles: {', '.join(TROUBLES)}")
    program = os.path.abspath(sys.argv[1])
    results = {name: trial(program, name) for name in sys.argv[2:] or TROUBLES}
    print("kept every promise:", ", ".join(f"{name} {'yes' if good else 'NO'}" for name, good in results.items()))
    sys.exit(not all(results.values()))


if __name__ == "__main__":
    main()
