// An application's own routes, and the files of its page.

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdirSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";
import { connect } from "node:tls";
import { brotliCompressSync, brotliDecompressSync, gunzipSync } from "node:zlib";
import { WITH_KEY_FILE, ca, cluster, directory, nowSeconds, token } from "./support.js";

const [FIRST, SECOND] = ["/assets/index-DiwrgTda.js", "/assets/index-B3x_9kQz.js"];
const scriptOf = (path) => `// ${path}\n`.repeat(20_000);

function release(name, script) {
  const folder = `${directory}/${name}`;
  mkdirSync(`${folder}/assets`, { recursive: true });
  writeFileSync(`${folder}/index.html`, name);
  writeFileSync(folder + script, scriptOf(script));
  writeFileSync(`${folder}${script}.br`, brotliCompressSync(scriptOf(script)));
  return { LEDGER_VERSION: "first-board", LEDGER_BUNDLE: folder };
}

const settings = [...WITH_KEY_FILE, "http.body_bytes_max=1MiB", "http.request_timeout=3s"];
const { nodes, admin } = await cluster(process.env.LEDGER, 3, settings, true, release("first", FIRST));
const [node] = nodes;
const get = (path, headers, at = node) => at.ask("GET", path, undefined, undefined, headers);

test("a webhook may have its own login", async () => {
  const failedLogins = async () => (await node.ask("GET", "/metrics", admin)).text.match(/^ringwork_\w*logins_failed.*/gm).join();
  const before = await failedLogins();
  const foreign = ["Bearer secret", "Signature x=1", `Basic ${btoa("root:secret")}`, `Bearer ${token("x", { iss: "partner" })}`, `Bearer ${token("x", { aud: "hook" })}`];
  for (const authorization of Array(8).fill(foreign).flat()) {
    assert.equal((await node.ask("POST", "/webhook", undefined, {}, { authorization })).text, "null", authorization);
  }
  assert.equal((await node.ask("GET", "/me", "opaque")).headers["www-authenticate"], "Bearer");
  assert.equal(await failedLogins(), before);

  assert.equal((await node.ask("POST", "/webhook", admin, {})).json(), "root");
  assert.equal((await node.ask("POST", "/webhook", token("ann", { exp: nowSeconds() - 99 }), {})).status, 401);
});

test("the fast path checks the login and the permission of each request", async () => {
  const reader = JSON.parse(await node.run("user", "add", "rita", "--role", "reader", "--token", "--json")).token;

  // A granted request comes first, so the second one arrives on a connection that is on the fast path.
  async function second(request, login, between) {
    const socket = connect({ host: "127.0.0.1", port: node.port, ca });
    const ask = async (line, secret) => {
      socket.write(`${line} HTTP/1.1\r\nhost: a\r\ncontent-length: 0\r\n${secret ? `authorization: Bearer ${secret}\r\n` : ""}\r\n`);
      return String(await once(socket, "data"));
    };
    assert.match(await ask("GET /probes/a/user", reader), /^HTTP.1.1 200.*"rita"/s);
    await between?.();
    return ask(request, login).finally(() => socket.destroy());
  }

  assert.match(await second("GET /probes/a/user", admin), /^HTTP.1.1 200.*"root"/s);
  assert.match(await second("POST /boards/a/join", reader), /^HTTP.1.1 403/);
  for (const login of [undefined, `${reader}x`]) assert.match(await second("GET /probes/a/user", login), /^HTTP.1.1 401/);
  assert.match(await second("GET /probes/a/user", reader, () => node.run("user", "remove", "rita")), /^HTTP.1.1 401/);
});

test("the limit of a body is the setting", async () => {
  for (const path of ["/upload", "/json", "/closed/upload"]) {
    for (const headers of [{}, { "transfer-encoding": "chunked" }]) {
      assert.equal((await node.ask("POST", path, admin, "x".repeat(2 ** 20 - 2), headers)).status, 200, path);
      assert.equal((await node.ask("POST", path, admin, "x".repeat(2 ** 20 - 1), headers)).status, 413, path);
    }
  }
});

test("a body may be slow, but may not stall or trickle", { timeout: 60_000 }, async () => {
  async function upload(path, pieceBytes) {
    const socket = connect({ host: "127.0.0.1", port: node.port, ca }).on("error", () => {});
    let answer = "";
    socket.on("data", (data) => (answer += data));
    socket.write(`POST ${path} HTTP/1.1\r\nhost: a\r\nauthorization: Bearer ${admin}\r\ncontent-length: 100000\r\n\r\n`);
    for (let sent = 0; !answer && !socket.destroyed; sent += pieceBytes) {
      if (sent < 100_000) socket.write("x".repeat(pieceBytes));
      await pause(250);
    }
    socket.destroy();
    return answer.slice(9, 12);
  }

  const statuses = ["/upload", "/closed/upload"].flatMap((path) => [0, 1, 5000].map((bytes) => upload(path, bytes)));
  assert.equal((await Promise.all(statuses)).join(), "408,408,200,408,408,200");
});

test("files are compressed, and hashed ones are cached", async () => {
  for (const [accepted, encoding, decode] of [["gzip, br", "br", brotliDecompressSync], ["GZIP, br;q=0", "gzip", gunzipSync], ["gzip;q=0", undefined, String]]) {
    const { headers, bytes } = await get(FIRST, { "accept-encoding": accepted });
    assert.deepEqual([headers["content-encoding"], headers.vary], [encoding, "accept-encoding"]);
    assert.equal(decode(bytes).toString(), scriptOf(FIRST));
    assert.match(headers["cache-control"], /immutable/);
    assert.equal((await get(FIRST, { "if-none-match": headers.etag })).status, 304);
  }
  assert.equal((await get("/")).headers["cache-control"], "no-cache");
});

test("files have ranges", async () => {
  const { etag } = (await get("/")).headers;
  for (const [range, tag, ...expected] of [
    ["bytes=1-2", etag, 206, "ir", "bytes 1-2/5"],
    ["bytes=-2", etag, 206, "st", "bytes 3-4/5"],
    ["bytes=3-99", etag, 206, "st", "bytes 3-4/5"],
    ["bytes=5-", etag, 416, "", "bytes */5"],
    ["bytes=1-2", '"older"', 200, "first", undefined],
    ["bytes=x", etag, 200, "first", undefined],
  ]) {
    const { status, text, headers } = await get("/", { range, "if-range": tag });
    assert.deepEqual([status, text, headers["content-range"]], expected);
  }
});

test("a deep link gets the page, and a missing script does not", async () => {
  const navigation = { accept: "text/html,*/*;q=0.8" };
  for (const path of ["/board/7", "/board/7/", "/people/ann.lee", "/upload"]) assert.equal((await get(path, navigation)).text, "first");
  for (const answer of [await get(SECOND, navigation), await get("/board/7", { accept: "*/*" })]) {
    assert.deepEqual([answer.status, answer.headers["cache-control"]], [404, "no-store"]);
  }
  for (const path of ["/admin/status", "/me", "/closed/upload"]) assert.equal((await get(path, navigation)).status, 401);
});

test("every node has the files of both releases during a deploy, and after it", async () => {
  for (const next of nodes) {
    await next.stop("SIGTERM");
    await Object.assign(next, { variables: release("second", SECOND) }).start();
    for (const at of nodes) {
      for (const path of [SECOND, FIRST]) assert((await get(path, {}, at)).text === scriptOf(path), `${at.name} has ${path}`);
    }
  }
});

test("apps and extensions can be allowed", async () => {
  const origins = ["capacitor://localhost", "tauri://localhost", `chrome-extension://${"a".repeat(32)}`];
  await node.stop("SIGTERM");
  assert.equal((await get("/assets/other.js", {}, nodes[1])).status, 503, "the stopped node may have it");
  node.settings.push(`http.allowed_origins=${origins}`);
  await node.start();

  for (const origin of [...origins, "ionic://localhost"]) {
    assert.equal((await get("/", { origin })).headers["access-control-allow-origin"], origins.find((it) => it === origin));
  }
});
