"""Receives the traces of real nodes, and decodes them with the classes that OpenTelemetry publishes."""

import collections
import gzip
import http.client
import json
import subprocess
import sys
import threading
import urllib.parse
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from nodes import (
    Connection,
    Node,
    Testbed,
    create_certificates,
    form,
    free_address,
    once,
    require,
    wait_until,
)
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import (
    ExportTraceServiceRequest,
    ExportTraceServiceResponse,
)
from websockets.sync.client import connect

Span = collections.namedtuple("Span", "trace id parent name node attributes has_failed")
CLIENT_SPAN = "00f067aa0ba902b7"
SECRET = "an argument that no span may have"
EXPORT = {
    "OTEL_EXPORTER_OTLP_HEADERS": "x-token=a%20b",
    "OTEL_EXPORTER_OTLP_COMPRESSION": "gzip",
    "OTEL_BSP_SCHEDULE_DELAY": "50",
}


def header(trace, flags="01"):
    return {"traceparent": f"00-{trace}-{CLIENT_SPAN}-{flags}"}


class Outside(ThreadingHTTPServer):
    """The receiver of traces, and the shop's partner."""

    daemon_threads = True

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.spans, self.bodies, self.steps = [], [], []
        self.resource, self.answer = {}, (200, b"")
        self.may_receive, self.may_ship = threading.Event(), threading.Event()
        self.may_receive.set()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def handle_error(self, *_):
        """Nodes are killed during their requests."""

    def receive(self, body):
        self.bodies.append(body)
        for resource in ExportTraceServiceRequest.FromString(body).resource_spans:
            self.resource = values(resource.resource.attributes)
            node = values(resource.resource.attributes)["service.instance.id"]
            for span in (span for scope in resource.scope_spans for span in scope.spans):
                ids = (span.trace_id.hex(), span.span_id.hex(), span.parent_span_id.hex())
                self.spans.append(Span(*ids, span.name, node, values(span.attributes), span.status.code == 2))

    def of(self, trace):
        return [span for span in self.spans if span.trace == trace]

    def wait_for(self, trace, names):
        wanted = collections.Counter(names)
        wait_until(f"the spans {names}", lambda: wanted <= collections.Counter(span.name for span in self.of(trace)))
        return self.of(trace)


def values(attributes):
    return {each.key: getattr(each.value, each.value.WhichOneof("value")) for each in attributes}


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        status, answer = self.server.answer
        if self.path == "/v1/traces":
            self.server.may_receive.wait()
            require(self.headers["x-token"] == "a b", "OTEL_EXPORTER_OTLP_HEADERS is not obeyed")
            self.server.receive(gzip.decompress(body))
        else:
            self.server.steps.append((self.path, self.headers["traceparent"]))
            if self.path == "/ship":
                self.server.may_ship.wait()

        self.send_response(status)
        self.send_header("content-length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)

    def log_message(self, *_):
        pass


def cluster(testbed, outside, size, settings=(), **variables):
    names = [f"n{number + 1}" for number in range(size)]
    certificates = create_certificates(testbed, "certificates", dict.fromkeys(names, "127.0.0.1"))
    nodes = [Node(testbed, name, ["cluster.ring_size=12", *settings], certificates=certificates) for name in names]
    for node in nodes:
        node.own_environment = {"OTEL_EXPORTER_OTLP_ENDPOINT": outside.url, **EXPORT, **variables}
    form(nodes)
    return nodes


def insist(node, path, body, headers):
    """Repeats a write while a group has no leader."""
    wait_until(path, lambda: node.ask("POST", path, body, headers | once(path)).ok, pause=0.2)


def require_tree(spans):
    ids = [span.id for span in spans]
    require(len(set(ids)) == len(ids), f"a span is there twice: {spans}")
    orphans = [span for span in spans if span.parent not in (*ids, CLIENT_SPAN)]
    require(not orphans, f"spans without their parent: {orphans}")


def an_order_is_one_trace(testbed, outside):
    nodes = cluster(testbed, outside, 3, [f"module.shop.partner_url={outside.url}"])

    def leader(entity, key):
        query = f"/admin/backup/entities/key?entity={entity}&key={key}"
        wait_until("a leader", lambda: nodes[0].ask("GET", query).ok, pause=0.2)
        return next(node for node in nodes if node.name == nodes[0].json(query)["leader"])

    # The client's node, the leader of the order and the leader of its item are three different ones.
    killed = leader("orders", "17")
    item = next(f"tea{number}" for number in range(100) if leader("stock", f"tea{number}") is not killed)
    entry = next(node for node in nodes if node not in (killed, leader("stock", item)))
    insist(entry, f"/stock/{item}/add", {"count": 5}, {})

    trace = "4bf92f3577b34da6a3ce929d0e0e4736"
    insist(entry, "/orders/17/place", {"user": SECRET, "item": item, "count": 1}, header(trace))
    wait_until("it is reserved", lambda: '"reserved"' in entry.ask("GET", "/orders/17/show").text)
    insist(entry, "/orders/17/pay", {}, header(trace))
    before = ["POST /orders/{key}/place", "orders place", "stock reserve", "orders enter", "orders pay", "orders fulfil/charge"]
    outside.wait_for(trace, before)
    wait_until("it is shipped", lambda: any(path == "/ship" for path, _ in outside.steps))

    killed.kill()
    outside.may_ship.set()
    after = ["orders fulfil/ship", "orders fulfil/invoice", "orders enter", "stock settle"]
    spans = outside.wait_for(trace, before + after)
    require_tree(spans)
    work = collections.Counter(span.name for span in spans if "ringwork.kind" in span.attributes)
    require(work == collections.Counter(before[1:] + after), f"the spans are {work}")
    require(len({span.node for span in spans}) == 3, "not all nodes have spans")

    steps = {f"00-{trace}-{span.id}-01" for span in spans if span.attributes.get("ringwork.kind") == "step"}
    require(steps <= {parent for _, parent in outside.steps}, "the partner has not got the spans of the steps")
    require(not any(SECRET.encode() in body for body in outside.bodies), "a span has an argument")

    def history():
        return entry.json("/admin/backup/entities/history?entity=orders&key=17")

    wait_until("the run has ended", lambda: history()["runs"])
    require({each["trace_id"] for kind in history().values() for each in kind} == {trace}, f"the history is {history()}")
    listed = [len(entry.json(f"/admin/backup/entities/ended?entity=orders&prefix={prefix}")["runs"]) for prefix in "12"]
    require(listed == [1, 0], f"the prefixes have {listed} runs")

    state = entry.json("/admin/backup/entities/key?entity=orders&key=17")["state"]
    entry.run("entities", "set", "orders", "17", json.dumps(state), "--yes")
    last = history()["calls"][-1]
    require(last["method"] == "(repair)" and "operator" in last["by"], f"the repair is there as {last}")

    living = [node for node in nodes if node is not killed]
    starts = {node.must("GET", "/orders/17/show").headers["x-request-id"][:6] for node in living}
    require(len(starts) == 2, "two nodes give the same ids to their requests")


def jobs_stay_in_their_trace(testbed, outside):
    [node] = cluster(testbed, outside, 1, LEDGER_VERSION="parcel", OTEL_TRACES_SAMPLER="parentbased_always_off")
    node.must("POST", "/parcels/b/weigh", {}, header("b" * 32, "00"))
    node.must("POST", "/parcels/c/weigh", {}, {"traceparent": "nonsense"})
    node.must("POST", "/parcels/a/weigh", {}, header("a" * 32))
    spans = outside.wait_for("a" * 32, ["parcels weigh", "parcels stamp", "parcels stamp", "parcels print"])
    require_tree(spans)
    [weigh] = [span for span in spans if span.name == "parcels weigh"]
    require(sum(span.parent == weigh.id for span in spans) == 3, f"the jobs are not below their method: {spans}")

    # A stop exports what is queued.
    node.ask("POST", "/parcels/a/stamp", {"count": 13}, header("d" * 32))
    node.stop()
    require([span.has_failed for span in outside.of("d" * 32)] == [True, True], f"{outside.of('d' * 32)}")
    require({span.trace for span in outside.spans} == {"a" * 32, "d" * 32}, "a trace that is not sampled was exported")
    require(f'"trace_id":"{"a" * 32}"' in node.log.read_text(), "the log does not name the trace")


def a_call_continues_the_span_of_the_programs_own_tracer(testbed, outside):
    [node] = cluster(testbed, outside, 1, LEDGER_VERSION="parcel")
    axum = http.client.HTTPConnection(node.must("POST", "/outside", {}).text, timeout=60)
    axum.request("GET", "/")
    trace, parent = axum.getresponse().read().decode().split()
    spans = outside.wait_for(trace, ["parcels weigh", "parcels stamp", "parcels post", "parcels deliver/drive"])
    below = {span.name for span in spans if span.parent == parent}
    require(below == {"parcels weigh", "parcels post"}, f"the spans are {spans}")


def the_check_and_the_start_agree(testbed, outside):
    for name, value, is_valid in [("TIMEOUT", "10s", True), ("CERTIFICATE", "missing.pem", False), ("ENDPOINT", f"{outside.url}\n", True), ("TRACES_HEADERS", "", True)]:
        variables = {"OTEL_EXPORTER_OTLP_ENDPOINT": outside.url, **EXPORT, f"OTEL_EXPORTER_OTLP_{name}": value}
        command = [testbed.program, "config", "check"]
        result = subprocess.run(command, env=testbed.environment | variables, capture_output=True, text=True, timeout=60, check=False)
        require((result.returncode == 0) == is_valid, f"{name}: {result}")
        if not is_valid:
            continue

        node = Node(testbed, name.lower(), ["cluster.ring_size=12"])
        node.own_environment = {"LEDGER_VERSION": "parcel", **variables}
        node.start()
        trace = f"{len(name):x}" * 32
        node.must("POST", "/parcels/a/sign", {}, header(trace))
        [request] = [span for span in outside.wait_for(trace, ["POST /parcels/{key}/sign"]) if span.parent == CLIENT_SPAN]
        require([request.attributes["url.scheme"], request.attributes["url.path"]] == ["http", "/parcels/a/sign"], f"{request}")


def a_call_on_the_socket_continues_its_trace(testbed, outside):
    node = Node(testbed, "n1", ["cluster.ring_size=12"])
    node.own_environment = {"LEDGER_VERSION": "club", "OTEL_EXPORTER_OTLP_ENDPOINT": outside.url, **EXPORT}
    node.start()

    call = {"type": "call", "entity": "clubs", "key": "chess", "method": "who"}
    with connect(f"ws://{node.http}/entities/socket", proxy=None) as socket:
        for number, message in enumerate([{"type": "login"}, call | header("e" * 32), call | header("f" * 32, "00")]):
            socket.send(json.dumps(message | {"id": number}))
            answer = json.loads(socket.recv(60))
            require("reply" in answer, f"{message} got {answer}")

    node.stop()
    spans = outside.of("e" * 32)
    require_tree(spans)
    require(len(spans) == 2 and "clubs who" in {span.name for span in spans}, f"the spans are {spans}")
    require(not outside.of("f" * 32), "a trace that is not sampled was exported")


def replicas_have_spans(testbed, outside):
    first, *_ = cluster(testbed, outside, 3)
    first.must("POST", "/chat/users/ann/messages", {"from": "bob", "text": SECRET}, header("1" * 32))
    first.must("PUT", "/buckets/b/keys/k", {"text": SECRET}, header("2" * 32))

    for trace, module in [("1" * 32, "chat"), ("2" * 32, "kv")]:
        wait_until(
            f"all replicas of {module} and the request",
            lambda: len({span.node for span in outside.of(trace) if span.name == f"{module} replica write"}) == 3  # noqa: B023
            and any(span.parent == CLIENT_SPAN for span in outside.of(trace)),  # noqa: B023
        )
    require(not any(SECRET.encode() in body for body in outside.bodies), "a span has a text")


def a_hanging_receiver_holds_no_call_up(testbed, outside):
    """The export lasts for longer than this test, so a call that waited for it would never be answered."""
    outside.may_receive.clear()
    limits = {"OTEL_BSP_MAX_QUEUE_SIZE": "100", "OTEL_BSP_MAX_EXPORT_BATCH_SIZE": "50", "OTEL_EXPORTER_OTLP_TIMEOUT": "600000"}
    [node] = cluster(testbed, outside, 1, LEDGER_VERSION="parcel", **limits)
    for _ in range(500):
        node.must("POST", "/parcels/a/sign", {})
    wait_until("all spans have ended", lambda: "ringwork_spans_total 1000" in node.must("GET", "/metrics").text)

    outside.may_receive.set()
    node.stop()
    require(100 <= len(outside.spans) <= 150, f"{len(outside.spans)} spans were kept")


def spans_that_are_refused_do_not_count(testbed, outside):
    variables = {"OTEL_BSP_MAX_EXPORT_BATCH_SIZE": "1", "OTEL_RESOURCE_ATTRIBUTES": "owner=Lee%2C%20Ann"}
    [node] = cluster(testbed, outside, 1, LEDGER_VERSION="parcel", **variables)
    partly = ExportTraceServiceResponse(partial_success={"rejected_spans": 1}).SerializeToString()

    for digit, answer in [("1", (401, b"")), ("2", (200, partly)), ("3", (200, b""))]:
        outside.answer = answer
        node.ask("INVENTED", "/parcels/a/sign", None, header(digit * 32))
        outside.wait_for(digit * 32, ["HTTP /parcels/{key}/sign"])

    wait_until("one span counts", lambda: "ringwork_spans_exported_total 1" in node.must("GET", "/metrics").text)
    node.stop()
    require("the receiver answers 401" in node.log.read_text(), "the log does not name the cause")
    require(outside.resource["owner"] == "Lee, Ann", f"the resource is {outside.resource}")


def prometheus_scrapes_the_methods(testbed, _):
    node = Node(testbed, "n1", ["cluster.ring_size=12"])
    node.own_environment = {"LEDGER_VERSION": "parcel"}
    node.start()
    node.must("POST", "/parcels/a/weigh", {})

    address, settings = free_address(), testbed.directory / "prometheus.yml"
    job = {"job_name": "ringwork", "scrape_interval": "1s", "static_configs": [{"targets": [node.http]}]}
    settings.write_text(json.dumps({"scrape_configs": [job]}))
    flags = [f"--config.file={settings}", f"--storage.tsdb.path={testbed.directory}/series", f"--web.listen-address={address}"]
    testbed.spawn(["prometheus", *flags], testbed.directory / "prometheus.log")

    def has_result(query):
        answer = Connection(f"http://{address}").ask("GET", "/api/v1/query?" + urllib.parse.urlencode({"query": query}))
        require(answer.status != 400, f"{query}: {answer}")
        return answer.ok and answer.json()["data"]["result"]

    wait_until("a scrape", lambda: has_result('ringwork_call_run_seconds_sum{name="weigh"} >= 0.03'), pause=0.3)
    with open("config/monitoring/grafana.json") as file:
        queries = [target["expr"] for panel in json.load(file)["panels"] for target in panel["targets"]]
    for query in (query for query in queries if "ringwork_call" in query):
        query = query.replace("$job", "ringwork").replace("$__rate_interval", "1m")
        wait_until(query, lambda: has_result(query), pause=0.3)  # noqa: B023


def values_beyond_their_limits_are_refused(testbed, outside):
    for size, is_valid in [("1000000", True), ("1000001", False)]:
        variables = {**testbed.environment, "OTEL_TRACES_EXPORTER": "otlp", "OTEL_BSP_MAX_QUEUE_SIZE": size}
        command = [testbed.program, "config", "check"]
        result = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=60, check=False)
        require((result.returncode == 0) == is_valid, f"{size}: {result}")
        require(is_valid or "from 1 to 1000000" in result.stderr, result.stderr)

    [node] = cluster(testbed, outside, 1, LEDGER_VERSION="parcel")
    for name in ["since_ms", "until_ms"]:
        for time_ms, status in [(253_402_300_800_000, 200), (253_402_300_800_001, 400)]:
            answer = node.ask("GET", f"/admin/backup/entities/ended?entity=parcels&{name}={time_ms}")
            require(answer.status == status, f"{name}={time_ms}: {answer}")


CASES = [
    (an_order_is_one_trace, "shop"),
    (jobs_stay_in_their_trace, "ledger"),
    (a_call_on_the_socket_continues_its_trace, "ledger"),
    (a_call_continues_the_span_of_the_programs_own_tracer, "ledger"),
    (the_check_and_the_start_agree, "ledger"),
    (replicas_have_spans, "ringwork"),
    (a_hanging_receiver_holds_no_call_up, "ledger"),
    (spans_that_are_refused_do_not_count, "ledger"),
    (prometheus_scrapes_the_methods, "ledger"),
    (values_beyond_their_limits_are_refused, "ledger"),
]

if __name__ == "__main__":
    directory, *chosen = sys.argv[1:]
    for case, program in CASES:
        if not chosen or case.__name__ in chosen:
            with Testbed(f"{directory}/{program}") as bed:
                case(bed, Outside())
            print(f"ok {case.__name__}", flush=True)
