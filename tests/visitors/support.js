// Secured clusters, tokens and sockets for the tests of visitors.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { constants, generateKeyPairSync, sign } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, openSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { request as plainRequest } from "node:http";
import { Agent, request } from "node:https";
import { connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { after } from "node:test";
import { setTimeout as pause } from "node:timers/promises";
import { createSecureContext } from "node:tls";
import { promisify } from "node:util";
import WebSocket from "ws";

export const directory = mkdtempSync(`${tmpdir()}/ringwork-visitors-`);
let lastPort = Number(process.env.BASE_PORT ?? 28500);
export const newPort = () => ++lastPort;

/** What has to end with the tests. */
export const endings = [];
const children = new Set();
process.on("exit", () => children.forEach((child) => child.kill("SIGKILL")));
after(async () => {
  await Promise.all(endings.map((end) => end()));
  await Promise.all([...children].map((child) => child.kill("SIGKILL") && once(child, "exit")));
  rmSync(directory, { recursive: true });
});

export function launch(program, words, log, variables) {
  const output = openSync(log, "a");
  const child = spawn(program, words, { env: { ...process.env, LEDGER_VERSION: "club", ...variables }, stdio: ["ignore", output, output] });
  children.add(child);
  return child.on("exit", () => children.delete(child));
}

export async function until(what, holds) {
  for (const end = Date.now() + 90_000; !(await holds()); await pause(50)) assert(Date.now() < end, what);
}

export function newKey(kid, alg = "RS256", modulusLength = 2048) {
  const kind = { RS: "rsa", PS: "rsa", ES: "ec", Ed: "ed25519" }[alg.slice(0, 2)];
  const { privateKey, publicKey } = generateKeyPairSync(kind, { modulusLength, namedCurve: `P-${alg.slice(2)}` });
  const [secret, jwk] = [privateKey, publicKey].map((key) => ({ ...key.export({ format: "jwk" }), kid, alg }));
  return { privateKey, secret, jwk };
}

export const KEY = newKey("first");
export const nowSeconds = () => Math.floor(Date.now() / 1000);

export function token(sub, claims = {}, header = {}, { jwk, privateKey } = KEY) {
  const parts = [{ alg: jwk.alg, kid: jwk.kid, ...header }, { iss: "tests", aud: "app", sub, exp: nowSeconds() + 3600, ...claims }];
  const [{ alg }, text] = [parts[0], parts.map((part) => Buffer.from(JSON.stringify(part)).toString("base64url")).join(".")];
  const pss = alg.startsWith("PS") && { padding: constants.RSA_PKCS1_PSS_PADDING, saltLength: constants.RSA_PSS_SALTLEN_DIGEST };
  const hash = /\d$/.test(alg) ? `sha${alg.slice(2)}` : null;
  return `${text}.${sign(hash, Buffer.from(text), { key: privateKey, dsaEncoding: "ieee-p1363", ...pss }).toString("base64url")}`;
}

export const KEY_FILE = `${directory}/keys.json`;
writeFileSync(KEY_FILE, JSON.stringify({ keys: [KEY.jwk] }));
export const WITH_KEY_FILE = ["visitors.issuer=tests", "visitors.audience=app", `visitors.keys=${KEY_FILE}`];

const execute = promisify(execFile);
await execute(process.env.LEDGER, ["cert", "create", "n1=127.0.0.1", "n2=127.0.0.1", "n3=127.0.0.1"], { cwd: directory });
const OPERATOR = `${directory}/certificates/operator`;
export const AUTHORITY = `${OPERATOR}/authority.pem`;
export const ca = readFileSync(AUTHORITY);

const secureContext = createSecureContext({ ca });
const agent = new Agent({ secureContext });

export class TrustingSocket extends WebSocket {
  constructor(url, options) {
    super(url, { secureContext, ...options });
  }
}

class Node {
  constructor(program, name) {
    Object.assign(this, { program, name, port: newPort(), peers: `127.0.0.1:${newPort()}` });
    Object.assign(this, { url: `https://127.0.0.1:${this.port}`, data: `${directory}/${this.port}` });
  }

  async start() {
    const places = ["--name", this.name, "--data-dir", this.data, "--http", `127.0.0.1:${this.port}`, "--cluster", this.peers];
    const settings = [`security.certificates=${directory}/certificates/${this.name}`, ...this.settings];
    this.process = launch(this.program, ["start", ...places, ...settings.flatMap((one) => ["--set", one])], `${this.data}.log`, this.variables);
    await until(`${this.name} is ready`, async () => {
      assert.equal(this.process.exitCode, null, readFileSync(`${this.data}.log`).toString());
      return (await this.ask("GET", "/health/ready")).status === 200;
    });
  }

  async stop(signal) {
    this.process.kill(signal);
    await until(`${this.name} has ended`, () => !children.has(this.process));
  }

  async run(...words) {
    const env = { ...process.env, RINGWORK_NODE: this.url, RINGWORK_CERTIFICATES: OPERATOR };
    return (await execute(this.program, words, { env })).stdout;
  }

  /** The status is 0 without an answer. A stream is closed after its head. */
  ask(method, path, login, body, more, isEncrypted = true) {
    const headers = { "content-type": "application/json", ...(login && { authorization: `Bearer ${login}` }), ...more };
    return new Promise((done) => {
      const send = isEncrypted ? request : plainRequest;
      send({ host: "127.0.0.1", port: this.port, method, path, headers, agent: isEncrypted && agent }, async (answer) => {
        const chunks = answer.headers["content-type"] === "text/event-stream" ? [] : await answer.toArray().catch(() => []);
        const text = Buffer.concat(chunks).toString();
        answer.destroy();
        done({ status: answer.statusCode, headers: answer.headers, text, bytes: Buffer.concat(chunks), json: () => JSON.parse(text) });
      })
        .on("error", () => done({ status: 0 }))
        .end(body && JSON.stringify(body));
    });
  }

  /** The module of the client that this node generates. */
  async client() {
    return import(`data:text/javascript;base64,${(await this.ask("GET", "/entities/client.js")).bytes.toString("base64")}`);
  }

  /** A socket without the generated client. `ask` returns the first answer, or why the socket has closed. */
  async socket() {
    const socket = Object.assign(new TrustingSocket(`${this.url}/entities/socket`), { answers: [] });
    endings.push(() => socket.terminate());
    socket.on("message", (text) => socket.answers.push(JSON.parse(text)));
    await once(socket, "open");

    let lastId = 0;
    socket.answer = async (id) => {
      const find = () => socket.answers.find((answer) => answer.id === id || answer.id === null);
      await until(`message ${id} has an answer`, find);
      return find();
    };
    socket.tell = (message) => socket.send(JSON.stringify({ id: ++lastId, ...message })) ?? lastId;
    socket.ask = (message) => socket.answer(socket.tell(message));
    return socket;
  }

  async loggedIn(login) {
    const socket = await this.socket();
    assert.equal((await socket.ask({ type: "login", token: login })).problem, undefined);
    return socket;
  }
}

/** The nodes, and the token of an administrator. */
export async function cluster(program, count, settings, isSecured = true, variables = {}) {
  const nodes = Array.from({ length: count }, (_, number) => new Node(program, `n${number + 1}`));
  const [first, ...others] = nodes;
  const common = ["cluster.ring_size=12", `security.required=${isSecured}`, `visitors.urls=${nodes.map((node) => node.url)}`];
  await Promise.all(nodes.map((node) => Object.assign(node, { variables, settings: [...common, ...settings] }).start()));

  for (const node of others) await node.run("cluster", "join", first.peers);
  const commit = async () => JSON.parse(await first.run("cluster", "plan", "--json")).changes.length === count - 1 && first.run("cluster", "commit");
  if (others.length) await until("the joins are committed", () => commit().catch(() => false));
  await first.run("wait", "settled");

  const admin = JSON.parse(await first.run("user", "add", "root", "--role", "admin", "--token", "--json")).token;
  for (const node of nodes) await until("the user is known", async () => (await node.ask("GET", "/admin/status", admin)).status === 200);
  return { nodes, admin };
}

/** Kills or stops each node in turn. `progress` counts something that has to go on meanwhile. */
export async function restartEach(nodes, progress) {
  const goesOn = (before = progress()) => until("it goes on", () => progress() > before + 10);
  for (const signal of ["SIGKILL", "SIGTERM"]) {
    for (const node of nodes) {
      await goesOn();
      await node.stop(signal);
      await goesOn();
      await node.start();
    }
  }
}

/** A network between a client and a port. While `isDown`, connections go silent for good, as when a phone loses its signal. */
export async function network(port, { bitsPerSecond = Infinity, roundTripMs = 0 } = {}) {
  const sockets = new Set();
  const link = { port: newPort(), isDown: false, reset: () => sockets.forEach((socket) => socket.destroy()) };
  const freeAt = [0, 0];

  function carry(from, to, direction, connection) {
    let carried = Promise.resolve();
    const later = (bytes, deliver) => {
      freeAt[direction] = Math.max(freeAt[direction], Date.now()) + (bytes * 8000) / bitsPerSecond;
      const arrivesAt = freeAt[direction] + roundTripMs / 2;
      carried = carried.then(async () => {
        if (arrivesAt > Date.now()) await pause(arrivesAt - Date.now(), null, { ref: false });
        connection.isLost ||= link.isDown;
        if (!connection.isLost) deliver();
      });
    };

    sockets.add(from.setNoDelay().on("error", () => {}));
    from.on("close", () => sockets.delete(from) && later(0, () => to.end()));
    from.on("data", (data) => {
      for (let at = 0; at < data.length; at += 4096) later(Math.min(4096, data.length - at), () => to.write(data.subarray(at, at + 4096)));
    });
  }

  const server = createServer((near) => {
    const [far, connection] = [connect(port, "127.0.0.1"), { isLost: false }];
    carry(near, far, 0, connection);
    carry(far, near, 1, connection);
  });
  await once(server.listen(link.port, "127.0.0.1"), "listening");
  endings.push(() => server.close() && link.reset());
  return Object.assign(link, { url: `https://127.0.0.1:${link.port}` });
}
