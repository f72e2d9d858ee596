// Uses the dashboard in a browser, against real nodes.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { after, test } from "node:test";
import axe from "axe-core";
import { chromium } from "playwright-core";

const HOSTILE = '<img src=x onerror="window.ran=1"><script>window.ran=1</script>';
const directory = mkdtempSync(`${tmpdir()}/ringwork-dashboard-`);
const processes = [];
const browser = await chromium.launch({ executablePath: execFileSync("sh", ["-c", "command -v chromium"]).toString().trim() });

after(async () => {
  await browser.close();
  await Promise.all(processes.map((node) => node.kill("SIGKILL") && once(node, "exit")));
  rmSync(directory, { recursive: true });
});

async function freeAddress() {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address();
  await once(server.close(), "close");
  return `127.0.0.1:${port}`;
}

const start = (...words) => startProgram(process.env.RINGWORK, ...words);

async function startProgram(program, name, ...more) {
  const [http, cluster] = [await freeAddress(), await freeAddress()];
  const flags = ["--name", name, "--data-dir", `${directory}/${name}`, "--http", http, "--cluster", cluster];
  const child = spawn(program, ["start", ...flags, "--set", "cluster.ring_size=12", ...more], { stdio: "ignore" });
  processes.push(child);

  const url = `http://${http}`;
  const run = (...words) => execFileSync(program, [...words, "--node", url], { input: "a long password\n" }).toString();
  run("wait", "ready", "--timeout", "60s");
  return { child, url, cluster, run };
}

/** A page that fails the test if it has an error, or asks another host. */
async function open(node, context) {
  const page = await (await browser.newContext()).newPage();
  const troubles = [];
  page.setDefaultTimeout(60_000);
  page.on("pageerror", (error) => troubles.push(error));
  page.on("request", (request) => request.url().startsWith(node.url) || troubles.push(request.url()));
  context.after(async () => {
    await page.context().close();
    assert.deepEqual(troubles, []);
  });
  await page.goto(`${node.url}/admin/ui`);
  return page;
}

const view = (page, name) => page.getByRole("link", { name, exact: true }).click();
const member = (page, name) => page.locator("#members tr", { hasText: name });

test("a cluster is used, grown and watched", async (context) => {
  const first = await start("n1");
  const page = await open(first, context);

  // By keyboard, and from another client.
  await view(page, "Chat");
  await page.getByText("live", { exact: true }).waitFor();
  await page.getByLabel("Message", { exact: true }).fill(HOSTILE);
  await page.keyboard.press("Enter");
  await page.getByRole("log").getByText(HOSTILE).waitFor();
  first.run("chat", "send", "ann", "from afar");
  await page.getByRole("log").getByText("from afar").waitFor();

  first.run("kv", "put", "<b>", "a}b", HOSTILE, "--content-type", "text/html");
  await view(page, "Objects");
  await page.getByRole("button", { name: "<b>" }).click();
  await page.getByRole("button", { name: "a}b" }).click();
  await page.locator("#object").getByText(HOSTILE).waitFor();

  first.run("search", "index", "create", "books");
  const body = JSON.stringify([{ id: "1", title_t: HOSTILE }]);
  await fetch(`${first.url}/solr/books/update?commit=true`, { method: "POST", body, headers: { "content-type": "application/json" } });
  await view(page, "Search");
  await page.locator("#results").getByText(HOSTILE).waitFor();
  assert.equal(await page.evaluate(() => window.ran), undefined);

  const [, third] = [await start("n2", "--join", first.cluster), await start("n3", "--join", first.cluster)];
  first.run("handoff", "pause");
  await view(page, "Cluster");
  await page.getByText("2 changes staged").waitFor();
  await view(page, "Review");
  assert(await page.getByRole("button", { name: "Commit" }).isDisabled());
  await page.getByRole("button", { name: "Plan" }).click();
  await page.getByText("8 partitions will move").waitFor();
  await page.getByRole("button", { name: "Commit" }).click();

  await page.locator("#ring").getByText("moving").waitFor();
  first.run("handoff", "resume");
  await page.locator("#health").getByText("settled").waitFor();
  await page.locator("#ring").getByText("on 3 nodes").waitFor();
  await page.locator("#modules").getByText("chat").waitFor();
  await page.getByLabel("Where is the key?").fill("ann");
  await page.locator("#replicas li", { hasText: "n3" }).waitFor();

  // The time is printed, not checked: the machine may be busy.
  const killed = performance.now();
  third.child.kill("SIGKILL");
  await member(page, "n3").getByText("down").waitFor();
  context.diagnostic(`a killed node was shown as down after ${Math.round(performance.now() - killed)} ms`);
  await page.locator("#replicas").getByText("fallback for n3").waitFor();

  await page.setViewportSize({ width: 320, height: 700 });
  for (const name of ["Changes", "Chat", "Objects", "Search", "Cluster", "n2"]) {
    await view(page, name);
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 320, name);
  }
  await page.locator("#history").getByText(/now \d.* MiB/).first().waitFor();
});

for (const role of ["claimant", "member"]) {
  test(`a lost ${role} is removed`, async (context) => {
    const first = await start(`${role}0`);
    const nodes = [first, await start(`${role}1`, "--join", first.cluster), await start(`${role}2`, "--join", first.cluster)];
    for (const command of ["cluster plan", "cluster commit", "wait settled --timeout 60s"]) first.run(...command.split(" "));
    const claimant = Number((await (await fetch(`${first.url}/admin/members`)).json()).claimant.at(-1));
    nodes.splice(role === "claimant" ? claimant : (claimant + 1) % 3, 1)[0].child.kill("SIGKILL");

    const pages = await Promise.all(nodes.map((node) => open(node, context)));
    await Promise.all(pages.map((page) => page.locator("#health").getByText("1 node down").waitFor()));
    const [page] = pages;
    await view(page, "Changes");
    await page.getByRole("button", { name: "Stage removal" }).click();
    await page.getByRole("button", { name: "Commit" }).click();
    await page.locator("#ring").getByText("on 2 nodes").waitFor();
    nodes.forEach((node) => node.child.kill("SIGKILL"));
  });
}

test("data is shown as it is", async (context) => {
  const node = await start("single");
  const send = async (path, body) => {
    const answer = await fetch(node.url + path, { method: "POST", body, headers: { "content-type": "application/json" } });
    assert(answer.ok, await answer.text());
  };
  const put = (key, value, type = "text/plain") =>
    send("/kv/batch", JSON.stringify({ operations: [{ op: "put", bucket: { base64: "/g==" }, key, value, content_type: type }] }));
  await Promise.all([put(".", "one dot"), put("..", "two dots"), put({ base64: "/w==" }, "any bytes")]);
  await put("latin", { base64: btoa("grün") }, "text/plain; charset=iso-8859-1");
  node.run("bucket-type", "create", "maps", "datatype=map", "--activate");
  await send("/types/maps/buckets/b/datatypes/k", '{"update": {"n_counter": 9007199254740993}}');
  node.run("search", "index", "create", "books");
  await send("/solr/books/update?commit=true", '[{"id": "1", "n_l": 9007199254740993}]');
  node.run("chat", "send", "ann", "hello");

  const page = await open(node, context);
  await page.getByText("no backup is known").waitFor();
  await page.getByRole("link", { name: "single" }).focus();
  const link = await page.evaluateHandle(() => document.activeElement);
  node.run("backup", `${directory}/backups`);
  await page.getByText(/last backup .* ago/).waitFor();
  await link.waitForElementState("hidden");
  assert.equal(await page.evaluate(() => document.activeElement.textContent), "single");

  await view(page, "Objects");
  await page.getByRole("button", { name: "%FE" }).click();
  for (const [name, value] of [[".", "one dot"], ["..", "two dots"], ["%FF (not UTF-8)", "any bytes"], ["latin", "grün"]]) {
    await page.getByRole("button", { name, exact: true }).click();
    await page.locator("#object").getByText(value).waitFor();
  }
  for (const [name, value] of [["type", "maps"], ["bucket", "b"], ["key", "k"]]) await page.fill(`#browse [name=${name}]`, value);
  await page.keyboard.press("Enter");
  await page.locator("#object").getByText("9007199254740993").waitFor();
  await view(page, "Search");
  await page.locator("#results").getByText("9007199254740993").waitFor();
  await view(page, "Chat");
  await page.getByRole("log").getByText(/20\d\d/).waitFor();

  await page.getByRole("button", { name: "Light or dark" }).click();
  await page.reload();
  assert.equal(await page.evaluate(() => document.documentElement.style.colorScheme), "dark");
});

test("logins and roles apply", async (context) => {
  execFileSync(process.env.RINGWORK, ["cert", "create", "secured=127.0.0.1"], { cwd: directory });
  const node = await start("secured", "--set", `security.certificates=${directory}/certificates/secured`);
  const script = `fetch("/admin/members").then((answer) => answer.status, () => "blocked").then((it) => document.title = it)`;
  node.run("kv", "put", "pages", "evil", `<script>${script}</script>`, "--content-type", "text/html");
  for (const role of ["admin", "reader"]) node.run("user", "add", `the-${role}`, "--role", role, "--password-stdin");
  node.run("set", "security.required", "true");

  const page = await open(node, context);
  const logIn = async (user, password) => {
    await page.getByLabel("User", { exact: true }).fill(user);
    await page.getByLabel("Password").fill(password);
    await page.keyboard.press("Enter");
  };
  await logIn("the-reader", "a wrong password");
  await page.getByText("is wrong").waitFor();
  await logIn("the-reader", "a long password");
  await view(page, "Chat");
  await page.getByLabel("Message", { exact: true }).fill("hello");
  await page.keyboard.press("Enter");
  await page.locator("#chat-error").getByText("chat.send").waitFor();

  await page.getByRole("button", { name: "Log out" }).click();
  await logIn("the-admin", "a long password");
  await view(page, "Cluster");
  await member(page, "secured").getByText("up").waitFor();

  // The browser has not learnt the login.
  const other = await page.context().newPage();
  assert.equal((await page.context().request.get(`${node.url}/admin/members`)).status(), 401);

  // A stored page cannot use it even where the browser sends it.
  await other.setExtraHTTPHeaders({ authorization: `Basic ${btoa("the-admin:a long password")}` });
  await other.goto(`${node.url}/buckets/pages/keys/evil`);
  await other.waitForFunction(() => document.title);
  assert.equal(await other.title(), "blocked");
});

test("entities are shown", async (context) => {
  const first = await startProgram(process.env.BANK, "b1");
  const second = await startProgram(process.env.BANK, "b2", "--join", first.cluster);
  const deposit = { method: "POST", headers: { "content-type": "application/json" }, body: '{"cents": 9007199254740993}' };
  assert.ok((await fetch(`${first.url}/accounts/${encodeURIComponent(HOSTILE)}/deposit`, deposit)).ok);
  first.run("cluster", "plan");
  first.run("cluster", "commit");
  first.run("wait", "settled", "--timeout", "120s");

  const page = await open(first, context);
  await view(page, "Entities");
  await page.getByText("12 of 12 groups are ok").waitFor();
  await page.locator("#entities-search").getByRole("button", { name: "List" }).click();
  await page.getByRole("button", { name: HOSTILE }).click();
  await page.getByText('"cents": 9007199254740993').waitFor();

  second.child.kill("SIGKILL");
  await page.locator("#entities-groups").getByText("no majority").first().waitFor();
});

test("collections are paged", async (context) => {
  const node = await startProgram(process.env.LEDGER, "l1");
  const fill = { method: "POST", headers: { "content-type": "application/json" }, body: '{"count": 400}' };
  assert.ok((await fetch(`${node.url}/lists/${encodeURIComponent(HOSTILE)}/fill`, fill)).ok);

  const page = await open(node, context);
  await view(page, "Entities");
  await page.locator("#entities-indexes").getByText("12 of 12").waitFor();
  for (const name of ["Largest keys", HOSTILE, "Elements of log", "Next elements"]) await page.getByRole("button", { name }).click();
  await page.locator("#entities-elements").getByText("99", { exact: true }).waitFor();
});

test("a stuck run is shown and cancelled", async (context) => {
  process.env.LEDGER_VERSION = "trip";
  const node = await startProgram(process.env.LEDGER, "w1");
  const start = { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify({ name: HOSTILE, fault: "panic" }) };
  assert.ok((await fetch(`${node.url}/trips/faulty/start_faulty`, start)).ok);

  const page = await open(node, context);
  page.on("dialog", (dialog) => dialog.accept());
  await view(page, "Entities");
  await page.locator("#entities-search select").selectOption("trips");
  const runs = page.locator("#entities-runs");
  for (let tries = 0; tries < 500 && !(await runs.getByText("has panicked").count()); tries++) await page.getByText("Stuck runs").click();

  await runs.getByRole("button", { name: "Retry" }).click();
  await runs.getByText("first", { exact: true }).waitFor();
  await runs.getByRole("button", { name: "Cancel" }).click();
  await runs.getByText("cancelled").waitFor();
  assert.equal(await page.evaluate("window.ran"), undefined);
});

async function checkAccessibility(page) {
  await page.evaluate(axe.source);
  for (const [colorScheme, width] of [["dark", 360], ["light", 1200]]) {
    await Promise.all([page.emulateMedia({ colorScheme }), page.setViewportSize({ width, height: 800 })]);
    const { violations } = await page.evaluate("axe.run()");
    assert.deepEqual(violations.map(({ id, nodes }) => `${id}: ${nodes[0].html}`), []);
  }
}

test("methods are called and measured, and a key shows its history", async (context) => {
  process.env.LEDGER_VERSION = "parcel";
  const node = await startProgram(process.env.LEDGER, "p1");
  const page = await open(node, context);
  const form = page.locator("#entities-call");
  const call = async (route, key, json) => {
    await form.getByLabel("Route").selectOption(route);
    await form.getByLabel("Key", { exact: true }).fill(key);
    await form.getByLabel("Arguments as JSON").fill(json);
    await form.getByRole("button", { name: "Call" }).click();
  };

  await view(page, "Entities");
  await call("parcels stamp", HOSTILE, '{"count": 9007199254740993}');
  await page.locator("#entities-reply").getByText("9007199254740993").waitFor();
  await call("parcels label", HOSTILE, JSON.stringify({ prefix: HOSTILE, sizes: [1, 2] }));
  await page.locator("#entities-reply").getByText("</script> [1, 2] 9007199254740993").waitFor();
  for (const [key, json, error] of [["a", '{"count": 0}', "no stamps"], ["a", "{", "no JSON object"], ["..", "{}", "cannot call"]]) {
    await call("parcels stamp", key, json);
    await page.locator("#entities-call-error").getByText(error).waitFor();
  }
  await call("parcels post", HOSTILE, JSON.stringify({ name: HOSTILE, is_lost: true }));
  await page.locator("#entities-reply").getByText("null").waitFor();

  await view(page, "Methods");
  await page.locator("#activity-methods tbody tr:first-child", { hasText: "deliver/drive" }).locator(".bad").waitFor();
  await page.locator("#activity-keys").getByRole("button", { name: HOSTILE }).waitFor();
  await checkAccessibility(page);
  node.run("entities", "call", "parcels", HOSTILE, "sign");
  await page.locator("#entities-search select").evaluate((select) => (select.value = "probes"));
  await page.locator("#activity-keys").getByRole("button", { name: HOSTILE }).click();
  const history = page.locator("#entities-history");
  await history.locator("tr", { hasText: "drive/1" }).getByText("<b>lost</b>").waitFor();
  await history.getByRole("cell", { name: "post" }).waitFor();
  await checkAccessibility(page);

  assert.equal(await page.locator("#entities-search select").inputValue(), "parcels");
  await page.locator("#entities-ended").getByLabel("Outcome").selectOption("step-failed");
  await page.getByRole("button", { name: "Ended runs" }).click();
  await page.locator("#entities-runs").getByRole("button", { name: HOSTILE }).waitFor();
  await checkAccessibility(page);
  assert.equal(await page.evaluate("window.ran"), undefined);
});

test("a call in quarantine is named", async (context) => {
  process.env.LEDGER_VERSION = "faulty";
  const ended = await startProgram(process.env.LEDGER, "q1");
  const step = { method: "POST", headers: { "content-type": "application/json" }, body: '{"step": "overflow"}' };
  const exited = once(ended.child, "exit");
  await assert.rejects(fetch(`${ended.url}/entity/${encodeURIComponent(HOSTILE)}/step`, step));
  await exited;

  const page = await open(await startProgram(process.env.LEDGER, "q1"), context);
  await page.locator("#methods").getByText(`In quarantine: step of entity ${JSON.stringify(HOSTILE)}`).waitFor();
  assert.equal(await page.evaluate("window.ran"), undefined);
});

test("a link shows its state and its last error", async (context) => {
  const [east, west] = [await start("east"), await start("west")];
  east.run("replication", "add", "west", west.url, "--module", "kv");
  const page = await open(east, context);
  await page.locator("#links tr", { hasText: "west" }).getByText("running").waitFor();

  east.run("bucket-type", "create", "carts", "--activate");
  await page.locator("#health").getByText("definitions differ").waitFor();
  east.run("replication", "pause", "west");
  await page.locator("#health").getByText("a link is paused").waitFor();
  east.run("replication", "resume", "west");

  west.child.kill("SIGKILL");
  await page.locator("#links").getByText("connection refused").first().waitFor();
  await page.locator("#health").getByText("a link fails").waitFor();
});
