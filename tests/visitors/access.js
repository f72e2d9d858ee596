// Every route and every message of the socket, as nobody, as a visitor and as another one. And the limits of visitors.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { KEY_FILE, TrustingSocket, WITH_KEY_FILE, cluster, newPort, token, until } from "./support.js";

// The second visitor has the name of the administrator.
const logins = [undefined, token("ann", { staff: true }), token("root", { roles: ["admin"] })];
const [, ann, other] = logins;
const [CLOSED, OWN, VISITORS, ANYBODY] = ["401 403 403", "401 reached 403", "401 reached reached", "reached reached reached"];
const outcome = (status) => ([0, 401, 403, 429].includes(status) ? status : "reached");
const SECOND = { name: "second", issuer: "second", audience: "app", audience_claim: "azp", keys: KEY_FILE };
const UNLIMITED = [...WITH_KEY_FILE, "visitors.requests_per_second=9999", "visitors.other_audiences=phone", `visitors.other_providers=${JSON.stringify([SECOND])}`];

/** `/openapi.json` lacks these. */
const FURTHER_PATHS = `/admin/ui /admin/ui/dashboard.js /stats /mapred /riak /riak/{}/{} /riak/{}/{}/_,_,_ /buckets /buckets/{}/keys
  /buckets/{}/keys/{} /buckets/{}/props /buckets/{}/counters/{} /buckets/{}/index/a_bin/{} /types/{}/props /types/{}/buckets
  /types/{}/buckets/{}/keys/{} /types/{}/buckets/{}/datatypes/{} /search/index /search/index/{} /search/schema/{} /search/query/{}
  /solr/{}/select /solr/{}/update /solr/{}/update/extract /solr/{}/get /solr/{}/schema /solr/admin/collections /`.split(/\s+/);

async function tryAllRoutes(node, admin, further, open) {
  const described = Object.keys((await node.ask("GET", "/openapi.json", admin)).json().paths);
  const paths = new Set([...described, ...further].map((path) => path.replace(/\{.*?\}/g, "ann")));
  assert(paths.size > 50 && Object.keys(open).every((route) => paths.has(route.split(" ")[1])));

  for (const path of paths) {
    for (const method of ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"]) {
      const body = method === "POST" ? (/say|messages/.test(path) ? { text: "hi" } : {}) : undefined;
      // Each refusal closes its connection, and TLS handshakes would be most of the time. On one machine they are optional.
      const ask = (login) => node.ask(method, path.replace(/large$/, "large?bytes=1"), login, body, {}, method === "GET");
      const answers = await Promise.all(logins.map(ask));
      const expected = /^\/(ping|health|admin\/ui)/.test(path) ? ANYBODY : open[`${method.replace("HEAD", "GET")} ${path}`];

      assert.equal(answers.map(({ status }) => outcome(status)).join(" "), expected ?? CLOSED, `${method} ${path}`);
    }
  }
}

const included = (settings) => cluster(process.env.RINGWORK, 1, [...UNLIMITED, `kv.pb_address=127.0.0.1:${newPort()}`, ...settings]);

test("the included modules are closed", async () => {
  const { nodes: [node], admin } = await included([]);
  await tryAllRoutes(node, admin, FURTHER_PATHS, {});
});

test("a setting opens chat", async () => {
  const { nodes: [node], admin } = await included(["chat.visitors=true", "visitors.new_keys_per_hour=2"]);
  const send = (login, user, body, headers, query = "") => node.ask("POST", `/chat/users/${user}/messages${query}`, login, body, headers);
  await send(admin, "ann", { text: "first" });
  await tryAllRoutes(node, admin, FURTHER_PATHS, {
    "GET /chat/users/ann/messages": OWN,
    "GET /chat/users/ann/stream": OWN,
    "POST /chat/users/ann/messages": VISITORS,
  });

  for (const login of [ann, ann, other]) await send(login, "root", { text: "hi" }, { "idempotency-key": "same" });
  const { messages } = (await node.ask("GET", "/chat/users/root/messages", other)).json();
  assert.deepEqual(messages.map((message) => message.from), ["ann", "root"]);
  assert.equal((await node.ask("GET", `/chat/users/ann/stream?access_token=${ann}`)).status, 200);

  assert.equal((await send(ann, "root", { text: "hi", from: "root" })).status, 403);
  assert.equal((await send(ann, "root", { text: "hi" }, {}, "?n_val=1")).status, 400);
  for (const [user, status] of [["a", 201], ["b", 429], ["a", 201]]) assert.equal((await send(ann, user, { text: "hi" })).status, status);
});

test("guards decide for routes and the socket", async () => {
  const { nodes: [node], admin } = await cluster(process.env.LEDGER, 1, UNLIMITED);
  await node.ask("POST", "/clubs/ann/join", ann);
  const methods = { say: OWN, count: OWN, even: OWN, cell: OWN, who: ANYBODY, echo: ANYBODY, ponder: ANYBODY };

  const sockets = await Promise.all(logins.map((login) => node.loggedIn(login)));
  const tried = async (message) => (await Promise.all(sockets.map((it) => it.ask(message)))).map((it) => outcome(it.problem?.status)).join(" ");
  for (const method of [...Object.keys(methods), "remove", "visits", "set_cell", "seen", "by_size", "\0delete", "\0set", "\0events"]) {
    const call = { entity: "clubs", key: "ann", method, arguments: method === "say" ? { text: "hi" } : {} };
    for (const type of method === "say" ? ["call"] : ["call", "watch"]) assert.equal(await tried({ type, ...call }), methods[method] ?? CLOSED, method);
  }
  for (const [message, expected] of [
    [{ type: "follow", entity: "clubs", key: "ann" }, OWN],
    [{ type: "follow", entity: "probes", key: "ann" }, CLOSED],
    [{ type: "call", entity: "probes", key: "ann", method: "user" }, CLOSED],
    [{ type: "login", token: ann }, "401 reached 401"],
    [{ type: "login", token: admin }, "401 401 401"],
    [{ type: "ping" }, ANYBODY],
  ]) {
    assert.equal(await tried(message), expected, JSON.stringify(message));
    if (message.type !== "login") assert.equal((await (await node.socket()).ask(message)).id, null, "before a login");
  }

  // A socket cancels only its own subscriptions.
  await sockets[1].answer(sockets[1].tell({ type: "follow", entity: "clubs", key: "ann", id: 900 }) && 900);
  for (const socket of [sockets[0], sockets[2]]) await socket.ask(socket.tell({ type: "cancel", id: 900 }) && { type: "ping" });
  await node.ask("POST", "/clubs/ann/say", admin, { text: "still" });
  await until("the event comes", () => sockets[1].answers.some(({ id, event }) => id === 900 && event));

  // With `join`, the other visitor would become a member in the middle of the table.
  const ask = node.ask.bind(node);
  const joinsElsewhere = { ask: (method, path, ...rest) => ask(method, path.replace("ann/join", "b/join"), ...rest) };
  const open = ["/", "/prices/ann", "/prices/secret", "/entities/socket", "/entities/client.js", "/entities/login"];
  await tryAllRoutes(joinsElsewhere, admin, [...open, "/my/ann", "/%61dmin/status"], {
    ...Object.fromEntries(Object.entries(methods).map(([name, who]) => [`${name === "say" ? "POST" : "GET"} /clubs/ann/${name}`, who])),
    ...Object.fromEntries(open.map((path) => [`GET ${path}`, ANYBODY])),
    ...Object.fromEntries(["/my/ann", "/clubs/ann/events", "/clubs/ann/large"].map((path) => [`GET ${path}`, OWN])),
    "POST /clubs/ann/join": VISITORS,
  });

  const say = async (login) => (await ask("POST", "/clubs/b/say", login, { text: "hi" }, { "idempotency-key": "same" })).json();
  assert.deepEqual([await say(ann), await say(other), await say(ann), await say(admin)], [1, 2, 1, 3]);
  for (const path of ["/clubs/broken/count", "/my/broken", "/prices/secret"]) assert.match((await ask("GET", path, ann)).text, /log says why|^null/);
  assert.match((await once(new TrustingSocket(`${node.url}/entities/socket`, { origin: "https://other.invalid" }), "error"))[0].message, /403/);

  const page = await ask("GET", "/a%20b/");
  assert.deepEqual([page.text, page.headers["content-type"]], ["<b>", "text/html; charset=utf-8"]);
  assert.equal((await ask("GET", "/a%20b/", undefined, undefined, { "if-none-match": page.headers.etag })).status, 304);
  assert.equal((await ask("GET", "/a%20b?c")).headers.location, "./a%20b/?c");
  assert.equal((await ask("GET", "/../Cargo.toml")).status, 404);
});

test("one visitor has limits", async () => {
  const limits = ["visitors.requests_per_second=1", "visitors.sockets_max=1", "visitors.new_keys_per_hour=1"];
  const { nodes: [node] } = await cluster(process.env.LEDGER, 1, [...WITH_KEY_FILE, ...limits]);
  for (const [key, status] of [["a", 200], ["b", 429], ["a", 200]]) assert.equal((await node.ask("POST", `/clubs/${key}/join`, ann)).status, status);

  const socket = await node.loggedIn(ann);
  assert.equal((await socket.ask({ type: "watch", entity: "clubs", key: "c", method: "who" })).problem, undefined);
  assert.equal((await socket.ask({ type: "call", entity: "clubs", key: "c", method: "join" })).problem.code, "too-many-keys");
  await assert.rejects(node.loggedIn(ann), /sockets_max/);
  assert.match((await node.ask("GET", "/clubs/a/%65vents", ann)).text, /sockets_max/);

  for (const login of [ann, undefined]) await until("the rate is reached", async () => (await node.ask("GET", "/prices/tea", login)).status === 429);
  assert.equal((await node.ask("POST", "/clubs/b/join", other)).status, 200);
});

test("one socket has limits", async () => {
  const { nodes: [node], admin } = await cluster(process.env.LEDGER, 1, [...UNLIMITED, "http.request_timeout=60s"]);
  const [socket, silent, club] = [await node.loggedIn(ann), await node.socket(), { entity: "clubs", key: "a" }];
  const many = (count, message) => Promise.all(Array.from({ length: count }, () => socket.ask({ ...club, ...message })));
  const problem = async (message) => (await many(1, message))[0].problem.detail;
  await many(1, { type: "call", method: "join" });

  assert.match(await problem({ type: "watch", method: "large", arguments: { bytes: 300_000 } }), /watched reply/);
  assert.match(await problem({ type: "watch", method: "large", arguments: { bytes: "x".repeat(9000) } }), /8192/);
  assert.match(await problem({ type: "watch", method: "join" }), /can be watched/);
  assert.match(await problem({ type: "call", method: "count", arguments: { typo: 1 } }), /no argument/);
  assert.match(await problem({ type: "follow", typo: 1 }), /unknown field/);
  assert.equal((await many(257, { type: "watch", method: "cell" })).filter((answer) => answer.problem).length, 1);

  // The calls behind a refused one are refused, too, until the client begins again.
  const say = { type: "call", method: "say", arguments: { text: "" }, pipelined: true };
  const answers = await many(300, say);
  const done = answers.findIndex((answer) => answer.retry);
  assert(done >= 64 && answers.every(({ reply, retry }, at) => (at < done ? reply === at + 1 : retry)));
  assert.match(await problem(say), /earlier call/);
  assert.equal((await many(1, { ...say, pipelined: false }))[0].reply, done + 1);

  // A client that does not read would get 900 MB.
  const resident = async () => (await node.ask("GET", "/admin/overview", admin)).json().reports.n1.memory_bytes;
  const [deaf, before] = [await node.loggedIn(ann), await resident()];
  deaf.pause();
  for (let bytes = 200_000; bytes < 200_030; bytes++) deaf.tell({ ...club, type: "watch", method: "large", arguments: { bytes } });
  for (let round = 0; round < 150; round++) await node.ask("POST", "/clubs/a/say", ann, { text: "" });
  assert((await resident()) - before < 100e6);
  deaf.resume();
  await until("it gets the newest replies", () => deaf.answers.filter(({ reply }) => reply?.[0] === done + 151).length === 30);

  assert.match(await problem({ type: "ping", key: "x".repeat(100_000) }), /body_bytes_max/);
  assert.match((await silent.answer(null)).problem.detail, /log in within/);
});
