// The pages of `rooms` and `shop` in Chromium, with a real identity provider and a secured cluster of three nodes.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";
import axe from "axe-core";
import { chromium } from "playwright-core";
import { IdentityProvider } from "./provider.js";
import { AUTHORITY, cluster, directory, endings, launch, newPort, restartEach, until } from "./support.js";

const MARKUP = '<img src=x onerror="document.body.remove()">&amp;';
const provider = await new IdentityProvider().start();
const { nodes, admin } = await cluster(process.env.ROOMS, 3, provider.settings);
const proxy = `127.0.0.1:${newPort()}`;
Object.assign(provider, { tokenSeconds: 8, pages: [`${nodes[0].url}/`, `http://${proxy}/`] }).configure();

const executablePath = execFileSync("sh", ["-c", "command -v chromium"]).toString().trim();
const browser = await chromium.launch({ executablePath, ignoreDefaultArgs: ["--disable-back-forward-cache"] });
endings.push(() => browser.close());

/** With the settings of the manual, but other addresses and no certificate of its own. */
function startNginx() {
  const manual = readFileSync("docs/browsers.md", "utf8").match(/```nginx\n(.*?)```/s)[1]
    .replace(/10\.0\.0\.(\d):8098/g, (_, number) => `127.0.0.1:${nodes[number - 1].port}`)
    .replace(/listen .*/, `listen ${proxy};`)
    .replace("/etc/nginx/authority.pem", AUTHORITY);
  const temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((name) => `${name}_temp_path ${name};`).join(" ");
  writeFileSync(`${directory}/nginx.conf`, `daemon off; master_process off; pid nginx.pid; events {} http { access_log off; ${temporary} ${manual} }`);
  launch("/usr/sbin/nginx", ["-p", directory, "-c", "nginx.conf", "-e", "stderr"], `${directory}/nginx.log`);
}
startNginx();

async function checkAccessibility(page) {
  await page.evaluate(axe.source);
  for (const [colorScheme, width] of [["dark", 360], ["light", 1000]]) {
    await Promise.all([page.emulateMedia({ colorScheme }), page.setViewportSize({ width, height: 600 })]);
    const { violations } = await page.evaluate("axe.run()");
    assert.deepEqual(violations.map(({ id, nodes }) => `${id}: ${nodes[0].html}`), []);
  }
}

async function enter(page, label, text) {
  await page.getByLabel(label, { exact: true }).fill(text);
  await page.keyboard.press("Enter");
}

async function visit(url, name, room) {
  const page = await browser.newPage({ ignoreHTTPSErrors: true });
  page.on("pageerror", assert.ifError);
  await page.goto(url);
  await page.getByText("Welcome").waitFor();
  await checkAccessibility(page);

  await page.getByRole("button", { name: "Log in" }).click();
  await enter(page, "Account", name);
  await enter(page, "Room", room);
  await page.locator("#people").getByText(name).waitFor();
  return page;
}

const lines = (page) => page.locator("#lines p").allTextContents();

for (const [how, url] of [["directly", nodes[0].url], ["through nginx", `http://${proxy}`]]) {
  test(`two visitors talk ${how}`, async () => {
    const [ann, bob] = [await visit(url, "ann", how), await visit(url, MARKUP, how)];
    const room = `/rooms/${encodeURIComponent(how)}`;
    provider.rotate();

    const [said, state] = [[[], []], { goesOn: true, shown: [0, 0] }];
    const talking = [ann, bob].map(async (page, number) => {
      while (state.goesOn || said[number].length < 55) {
        said[number].push(`${number} ${said[number].length} ${MARKUP}`);
        await Promise.all([enter(page, "Message", said[number].at(-1)), pause(150)]);
        state.shown[number] = await page.locator("#lines li").count();
      }
    });
    await restartEach(nodes, () => Math.min(...state.shown)).finally(() => (state.goesOn = false));
    await Promise.all(talking);

    for (const page of [ann, bob]) await until("all lines are shown", async () => (await lines(page)).length >= said.flat().length);
    const stored = (await nodes[0].ask("GET", `${room}/history?last=5000`, admin)).json().map((line) => line.text);
    assert.deepEqual([await lines(ann), await lines(bob)], [stored, stored]);
    assert.deepEqual(["0", "1"].map((number) => stored.filter((text) => text.startsWith(number))), said);
    await until("a token is renewed", () => provider.renewals > 0);

    // A refresh token is valid once. A reload during a renewal would lose the next one, and so end the login.
    await ann.waitForFunction((old) => sessionStorage.token !== old, await ann.evaluate("sessionStorage.token"));
    await ann.reload();
    await until("the last page is shown", async () => (await lines(ann)).length === 100);
    await checkAccessibility(ann);
    for (let shown = 100; shown < stored.length; shown += 100) {
      await ann.getByText("Show earlier").click();
      await until("it is shown", async () => (await lines(ann)).length > shown);
    }
    assert.deepEqual([await lines(ann), await ann.locator("img").count()], [stored, 0]);

    const eve = await visit(url, "eve", how);
    await until("all are here", async () => (await ann.locator("#people .here").count()) === 3);
    await eve.goto(`${url}/page.css`);
    await ann.getByText("away").waitFor();
    await eve.evaluate("setTimeout(() => history.back())");
    await until("she is back", async () => (await ann.locator("#people .here").count()) === 3);
    await eve.close();
    await ann.getByText("away").waitFor();

    await ann.getByLabel(`Remove ${MARKUP}`).click();
    await enter(ann, "Message", "a secret");
    await Promise.all([bob.getByText("not a member").waitFor(), ann.locator("#lines").getByText("a secret").waitFor()]);
    assert.deepEqual(await lines(bob), stored);
    for (const [method, name, body] of [["POST", "say", { text: "hi" }], ["POST", "join"], ["GET", "history"], ["GET", "events"]]) {
      assert.equal((await nodes[0].ask(method, `${room}/${name}`, await bob.evaluate("sessionStorage.token"), body)).status, 403);
    }
    await checkAccessibility(bob);
    await Promise.all([ann.close(), bob.close()]);
  });
}

test("the page asks only for scopes that the provider lists", async () => {
  const page = await browser.newPage({ ignoreHTTPSErrors: true });
  const json = { authorization_endpoint: `${nodes[0].url}/ping`, scopes_supported: ["openid", "email", "profile"] };
  await page.route("**/openid-configuration", (route) => route.fulfill({ json, headers: { "access-control-allow-origin": "*" } }));
  await page.goto(nodes[0].url);

  const [request] = await Promise.all([page.waitForRequest(/\/ping\?/), page.getByRole("button", { name: "Log in" }).click()]);
  assert.equal(new URL(request.url()).searchParams.get("scope"), "openid profile");
  await page.close();
});

test("an order's page follows its workflow", async () => {
  const { nodes: [node] } = await cluster(process.env.SHOP, 1, ["visitors.development_login=true"], false);
  const page = await browser.newPage({ ignoreHTTPSErrors: true });
  page.on("pageerror", assert.ifError);
  await page.goto(node.url);
  await Promise.all([page.waitForEvent("load"), enter(page, "Your name", "ann")]);
  await node.ask("POST", "/stock/tea/add", null, { count: 5 });

  for (const [button, end] of [["Cancel", "is cancelled"], ["Pay", "on its way"]]) {
    await page.goto(node.url);
    await page.getByText("5 in stock").waitFor();
    await checkAccessibility(page);
    await enter(page, "Packs", "2");
    await page.getByText("is reserved").waitFor();
    await checkAccessibility(page);

    await node.stop("SIGKILL");
    await node.start();
    await page.getByRole("button", { name: button }).click();
    await page.getByText(end).waitFor();
  }

  await page.getByText("Log out").click();
  await enter(page, "Your name", "bob");
  await page.getByText("no such order").waitFor();
});
