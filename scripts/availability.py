#!/usr/bin/env python3
"""Five nodes serve 30 clients while one of them hangs, dies or stops, or while the network splits.

    cargo build --release --example notes
    scripts/availability.py target/release/examples/notes              every trouble in turn
    scripts/availability.py target/release/examples/notes hang split   these

The example is a whole node with a module of items. With target/release/ringwork, the clients of that module are left out.
Each client repeats one kind of request, always at the same node, and remembers what was acknowledged. The table says how
requests were served at the nodes without trouble; then every node is asked for everything. Ends with 1 if more than one
request of 1000 failed (in a rolling restart: any), if a second passed in which a kind of request was never served, or if
anything was lost, doubled or overtaken. Edits of items count, so they wait for a node that hangs (docs/items.md):
only their results are judged. Needs root and `ip`: the nodes have network namespaces of their own.
"""

import collections
import http.client
import json
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
import urllib.parse

NODES, CLIENTS_PER_KIND, CLIENT_TIMEOUT_SECONDS, TROUBLE_SECONDS = 5, 3, 5, 10
EDIT = "edit an item"
TAG = f"av{os.getpid()}"
SUBNET = os.getpid() % 120 * 2


def ip(arguments):
    subprocess.run(["ip", *arguments.split()], check=True)


class Network:
    """One bridge for clients, which is never cut, and two for the nodes: a split moves some nodes to the second."""

    def __enter__(self):
        try:
            return self.create()
        except BaseException:
            self.__exit__()
            raise

    def create(self):
        for bridge in ("mg", "c1", "c2"):
            ip(f"link add {TAG}{bridge} type bridge")
            ip(f"link set {TAG}{bridge} up")
        ip(f"addr add 10.218.{SUBNET + 1}.254/24 dev {TAG}mg")
        for number in range(1, NODES + 1):
            ip(f"netns add {TAG}-{number}")
            ip(f"-n {TAG}-{number} link set lo up")
            for link, bridge, subnet in (("cl", "c1", SUBNET), ("mg", "mg", SUBNET + 1)):
                ip(f"link add {TAG}{link}{number} type veth peer name {link} netns {TAG}-{number}")
                ip(f"link set {TAG}{link}{number} master {TAG}{bridge} up")
                ip(f"-n {TAG}-{number} addr add 10.218.{subnet}.{number}/24 dev {link}")
                ip(f"-n {TAG}-{number} link set {link} up")
        return self

    def move(self, numbers, bridge):
        for number in numbers:
            ip(f"link set {TAG}cl{number} master {TAG}{bridge}")

    def __exit__(self, *_):
        for number in range(1, NODES + 1):
            # Deleting a namespace removes its links asynchronously, but the next trial needs their names at once.
            for link in ("cl", "mg"):
                subprocess.run(["ip", "link", "del", f"{TAG}{link}{number}"], check=False)
            subprocess.run(["ip", "netns", "del", f"{TAG}-{number}"], check=False)
        for bridge in ("mg", "c1", "c2"):
            subprocess.run(["ip", "link", "del", f"{TAG}{bridge}"], check=False)


class Node:
    def __init__(self, program, directory, number):
        self.program, self.directory, self.number, self.name = program, directory, number, f"n{number}"
        self.host = f"10.218.{SUBNET + 1}.{number}"
        self.in_trouble = False

    def start(self):
        first = f"10.218.{SUBNET}.1:8099"
        command = ["ip", "netns", "exec", f"{TAG}-{self.number}", self.program, "start", "--name", self.name]
        command += ["--data-dir", f"{self.directory}/{self.name}", "--http", f"{self.host}:8098"]
        command += ["--cluster", f"10.218.{SUBNET}.{self.number}:8099"]
        command += ["--join", first] if self.number > 1 else []
        # `ip netns exec` execs the program, so signals reach the node itself.
        self.process = subprocess.Popen(command, stderr=open(f"{self.directory}/{self.name}.log", "a"))

    def wait_ready(self):
        until = time.monotonic() + 60
        while time.monotonic() < until:
            try:
                if Client(self).ask("GET", "/health/ready")[0] == 200:
                    return
            except OSError:
                pass
            time.sleep(0.02)
        raise RuntimeError(f"{self.name} is not ready after 60 s: see {self.directory}/{self.name}.log")

    def command(self, *arguments):
        subprocess.run(
            [self.program, *arguments, "--node", f"http://{self.host}:8098"], check=True, stdout=subprocess.DEVNULL
        )


class Client:
    """One connection, opened again after an error."""

    def __init__(self, node):
        self.node, self.connection = node, None

    def ask(self, method, path, body=None, headers=None):
        if self.connection is None:
            self.connection = http.client.HTTPConnection(self.node.host, 8098, timeout=CLIENT_TIMEOUT_SECONDS)
        try:
            self.connection.request(method, path, body, headers or {})
            answer = self.connection.getresponse()
            return answer.status, answer.headers, answer.read()
        except (OSError, http.client.HTTPException) as error:
            self.connection.close()
            self.connection = None
            raise ConnectionError(f"{type(error).__name__}: {error}") from error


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


def hang(_, nodes):
    nodes[2].in_trouble = True
    nodes[2].process.send_signal(signal.SIGSTOP)
    time.sleep(TROUBLE_SECONDS)
    nodes[2].process.send_signal(signal.SIGCONT)


def end(node, how):
    node.in_trouble = True
    node.process.send_signal(how)
    if node.process.wait() not in (0, -signal.SIGKILL):
        raise RuntimeError(f"{node.name} ended with {node.process.returncode}")


def kill(_, nodes, how=signal.SIGKILL):
    end(nodes[2], how)
    time.sleep(TROUBLE_SECONDS)
    nodes[2].start()
    nodes[2].wait_ready()


def stop(network, nodes):
    kill(network, nodes, signal.SIGTERM)


def split(network, nodes):
    network.move((4, 5), "c2")
    time.sleep(TROUBLE_SECONDS)
    network.move((4, 5), "c1")


def cut(network, _):
    network.move((3,), "c2")
    time.sleep(TROUBLE_SECONDS)
    network.move((3,), "c1")


def restart(_, nodes):
    for node in nodes:
        end(node, signal.SIGTERM)
        node.start()
        node.wait_ready()
        node.in_trouble = False
        node.command("wait", "settled", "--timeout", "60s")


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
    with tempfile.TemporaryDirectory() as directory, Network() as network:
        nodes = [Node(program, directory, number) for number in range(1, NODES + 1)]
        try:
            for node in nodes:
                node.start()
                if node.number == 1:
                    node.wait_ready()
            first = Client(nodes[0])
            until = time.monotonic() + 60
            while len(json.loads(first.ask("GET", "/admin/members")[2])["members"]) < NODES:
                if time.monotonic() > until:
                    raise RuntimeError("the nodes have not joined after 60 s")
                time.sleep(0.05)
            nodes[0].command("cluster", "plan")
            nodes[0].command("cluster", "commit")
            for node in nodes:
                node.wait_ready()
            nodes[0].command("wait", "settled", "--timeout", "60s")
            several = ("PUT", "/buckets/sums/props", '{"props":{"allow_mult":true}}', {"content-type": "application/json"})
            if first.ask(*several)[0] != 204:
                raise RuntimeError("the bucket of the counters was refused")
            nodes[0].command("search", "index", "create", "trial")
            load = Load(nodes)
            try:
                time.sleep(3)
                since = time.monotonic() - load.begun
                trouble(network, nodes)
                time.sleep(2)
                until = time.monotonic() - load.begun
            finally:
                load.stop()
            good = load.report(since, until, 0 if trouble is restart else 0.001)
            for node in nodes:
                node.in_trouble = False
            for node in nodes:
                node.wait_ready()
            for node in nodes:
                node.command("wait", "settled", "--timeout", "60s")
            for node in nodes:
                wrong = load.wrong_at(node)
                good &= not wrong
                print(f"   at {node.name} afterwards: {wrong or 'everything as acknowledged'}", flush=True)
            return good
        finally:
            for node in nodes:
                if hasattr(node, "process") and node.process.poll() is None:
                    node.process.send_signal(signal.SIGCONT)
                    node.process.kill()
                    node.process.wait()


def main():
    if len(sys.argv) < 2 or any(name not in TROUBLES for name in sys.argv[2:]):
        sys.exit(f"{__doc__}\nTroubles: {', '.join(TROUBLES)}")
    program = os.path.abspath(sys.argv[1])
    results = {name: trial(program, name) for name in sys.argv[2:] or TROUBLES}
    print("kept every promise:", ", ".join(f"{name} {'yes' if good else 'NO'}" for name, good in results.items()))
    sys.exit(not all(results.values()))


if __name__ == "__main__":
    main()
