// Uses a secured cluster of three nodes from a browser, through nginx with its defaults and below a path.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { request } from "node:https";
import { tmpdir } from "node:os";
import { createInterface } from "node:readline";
import { after, test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";
import { chromium } from "playwright-core";

const [CLIENTS, MESSAGES] = [100, Number(process.env.MESSAGES ?? 30)];
const BASE_PORT = Number(process.env.BASE_PORT ?? 28400);
const ports = [1, 2, 3].map((number) => BASE_PORT + 10 * number);
const [site, proxy] = [`http://localhost:${BASE_PORT + 1}`, `http://127.0.0.1:${BASE_PORT + 2}/db`];

const directory = mkdtempSync(`${tmpdir()}/ringwork-proxy-`);
const operator = `${directory}/certificates/operator`;
const processes = [];
const pages = createServer((_, answer) => answer.end("<!doctype html>")).listen(BASE_PORT + 1, "localhost");
const browser = await chromium.launch({ executablePath: execFileSync("sh", ["-c", "command -v chromium"]).toString().trim() });

after(async () => {
  await browser.close();
  pages.close();
  await Promise.all(processes.map((child) => child.kill() && once(child, "exit")));
  rmSync(directory, { recursive: true });
});

function run(port, ...words) {
  const env = { ...process.env, RINGWORK_NODE: `https://127.0.0.1:${port}`, RINGWORK_CERTIFICATES: operator };
  return execFileSync(process.env.RINGWORK, words, { env }).toString();
}

async function startCluster() {
  const settings = ["cluster.ring_size=12", `http.allowed_origins=${site}`].flatMap((one) => ["--set", one]);
  const flags = ["--tls", "--base-port", BASE_PORT, "--data-dir", directory, ...settings];
  const cluster = spawn(process.env.RINGWORK, ["dev", ...flags], { stdio: ["ignore", "pipe", "ignore"] });
  processes.push(cluster);
  for await (const line of createInterface({ input: cluster.stdout })) if (line.includes("dashboard")) return;
  assert.fail("the cluster has not started");
}

/** Only what says where its files go is added. */
function startNginx() {
  const temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((name) => `${name}_temp_path ${name};`);
  writeFileSync(`${directory}/nginx.conf`, `
    daemon off; master_process off; pid nginx.pid; events {}
    http {
      access_log off; ${temporary.join(" ")}
      upstream ring { ${ports.map((port) => `server 127.0.0.1:${port};`).join(" ")} }
      server { listen 127.0.0.1:${BASE_PORT + 2}; location /db/ { proxy_pass https://ring/; } }
    }`);
  processes.push(spawn("/usr/sbin/nginx", ["-p", directory, "-c", "nginx.conf", "-e", "nginx.log"], { stdio: "inherit" }));
}

const addUser = (name, ...more) => JSON.parse(run(ports[0], "user", "add", name, "--token", "--json", ...more)).token;

await startCluster();
startNginx();
const [ann, shop, admin] = [addUser("ann"), addUser("shop", "--role", "writer"), addUser("root", "--role", "admin")];
run(ports[0], "user", "grant", "ann", "chat.read", "--on", "self");
const ca = readFileSync(`${operator}/authority.pem`);

/** The status of a request to a node; 0 without an answer. */
function ask(port, token, path, key) {
  const headers = { authorization: `Bearer ${token}`, "content-type": "application/json", ...(key && { "idempotency-key": key }) };
  return new Promise((done) => {
    request({ host: "127.0.0.1", port, path, method: key ? "POST" : "GET", headers, ca }, (answer) => done(answer.resume().statusCode))
      .on("error", () => done(0))
      .end(key && JSON.stringify({ text: key }));
  });
}

async function until(what, holds) {
  for (const end = Date.now() + 120_000; !(await holds()); await pause(50)) assert(Date.now() < end, what);
}

for (const port of ports) await until("the grant is known", async () => (await ask(port, ann, "/chat/users/ann/messages")) === 200);

test("the dashboard works below a path", async () => {
  for (const path of ["admin/ui", "admin/ui/"]) {
    const page = await browser.newPage();
    await page.goto(`${proxy}/${path}`);
    await page.locator("input[type=password]").fill(admin);
    await page.keyboard.press("Enter");
    await page.locator("#health").getByText("settled").waitFor();
    assert.notEqual(await page.evaluate(() => document.styleSheets[0].cssRules.length), 0);

    // nginx changes `Host`, and changes of the cluster check the origin.
    assert.equal(await page.evaluate('request("/admin/cluster/clear", { method: "POST", body: {} }).then((answer) => answer.ok)'), true);
    await page.close();
  }
});

/** A page of the other site that follows a log. */
async function follow(user, token) {
  const page = await browser.newPage();
  await page.goto(site);
  await page.evaluate((url) => {
    Object.assign(window, { shown: [], opened: 0, source: new EventSource(url) });
    window.source.onopen = () => window.opened++;
    window.source.onmessage = (event) => window.shown.push(JSON.parse(event.data));
  }, `${proxy}/chat/users/${user}/stream?access_token=${token}`);
  await page.waitForFunction(() => window.source.readyState !== EventSource.CONNECTING);
  return page;
}

test("a token opens only the streams of its user", async () => {
  for (const [user, token] of [["bob", ann], ["ann", `${ann}x`], ["ann", ""]]) {
    assert.equal(await (await follow(user, token)).evaluate(() => window.opened), 0);
  }
  assert.equal((await fetch(`${proxy}/chat/users/ann/messages?access_token=${ann}`)).status, 401);
});

test("pages show each message once and in order while a node is killed", async (context) => {
  // nginx takes the nodes in turn, so one page follows the node that is killed.
  const followers = [await follow("ann", ann), await follow("ann", ann), await follow("ann", ann)];
  const { pid } = JSON.parse(run(ports[1], "status", "--json"));

  let sent = 0;
  await Promise.all(Array.from({ length: CLIENTS }, async (_, client) => {
    let place = client;
    for (let number = 0; number < MESSAGES; number++) {
      const send = () => ask(ports[place % 3], shop, "/chat/users/ann/messages", `${client}/${number}`);
      await until("a message is stored", async () => (await send()) === 201 || !++place);
      if (++sent === Math.floor((CLIENTS * MESSAGES) / 2)) process.kill(pid, "SIGKILL");
    }
  }));
  run(ports[0], "chat", "send", "ann", "end");

  const openings = [];
  for (const page of followers) {
    await page.waitForFunction((count) => window.shown.length > count, sent, { timeout: 120_000 });
    const [shown, opened] = await page.evaluate(() => [window.shown, window.opened]);
    openings.push(opened);
    assert.deepEqual([new Set(shown.map(({ text }) => text)).size, shown.length], [sent + 1, sent + 1]);

    const next = new Array(CLIENTS).fill(0);
    for (const [client, number] of shown.slice(0, -1).map(({ text }) => text.split("/").map(Number))) {
      assert.equal(number, next[client]++, `the order of client ${client}`);
    }

    // A send that takes two seconds comes after later ones of other clients. A busy machine can cause that.
    const late = shown.filter(({ id }, place) => place > 0 && id < shown[place - 1].id);
    context.diagnostic(`${late.length} of ${shown.length} messages came after one with a larger id`);
  }
  assert.deepEqual(openings.toSorted(), [1, 1, 2]);
});
