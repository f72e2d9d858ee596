// A React page in Chromium, over HTTPS through nginx, while a release with new methods and a new bundle is rolled out.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { X509Certificate, createHash } from "node:crypto";
import { cpSync, mkdirSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";
import { chromium } from "playwright-core";
import { build } from "vite";
import { AUTHORITY, WITH_KEY_FILE, cluster, directory, endings, launch, network, newPort, token, until } from "./support.js";

/** Bundles the page with the client that this release generates. Returns the variables that start the release. */
async function buildRelease(mode) {
  const root = `${directory}/${mode}`;
  const LEDGER_VERSION = `${mode}-board`;
  cpSync(`${import.meta.dirname}/board-page`, root, { recursive: true });
  symlinkSync(`${import.meta.dirname}/node_modules`, `${root}/node_modules`);

  // The test program contains both releases, so the client comes from a node that hosts only this one.
  const { nodes: [node] } = await cluster(process.env.LEDGER, 1, WITH_KEY_FILE, true, { LEDGER_VERSION });
  mkdirSync(`${root}/entities`);
  writeFileSync(`${root}/entities/client.js`, (await node.ask("GET", "/entities/client.js")).bytes);
  await node.stop("SIGKILL");

  await build({ root, mode, configFile: false, logLevel: "warn" });
  return { LEDGER_VERSION, LEDGER_BUNDLE: `${root}/dist` };
}

const [FIRST, SECOND] = await Promise.all(["first", "second"].map(buildRelease));
const { nodes, admin } = await cluster(process.env.LEDGER, 3, WITH_KEY_FILE, true, FIRST);
const proxyPort = newPort();
const PROXY = `https://127.0.0.1:${proxyPort}`;
const [CERTIFICATE, PRIVATE_KEY] = ["certificate.pem", "key.pem"].map((file) => `${directory}/certificates/n1/${file}`);

/** It has the settings of the manual, with other addresses and the certificate of a node. */
function startNginx() {
  const manual = readFileSync("docs/browsers.md", "utf8").match(/```nginx\n(.*?)```/s)[1]
    .replace(/10\.0\.0\.(\d):8098/g, (_, number) => `127.0.0.1:${nodes[number - 1].port}`)
    .replace(/listen .*/, `listen 127.0.0.1:${proxyPort} ssl; ssl_certificate ${CERTIFICATE}; ssl_certificate_key ${PRIVATE_KEY};`)
    .replace("/etc/nginx/authority.pem", AUTHORITY);
  const temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((name) => `${name}_temp_path ${name};`).join(" ");

  // If nginx closed an idle connection during a cut, the simulated network would never tell the browser.
  const http = `access_log off; keepalive_timeout 1h; client_header_timeout 1h; ${temporary} ${manual}`;
  writeFileSync(`${directory}/nginx.conf`, `daemon off; master_process off; pid nginx.pid; events {} http { ${http} }`);
  launch("/usr/sbin/nginx", ["-p", directory, "-c", "nginx.conf", "-e", "stderr"], `${directory}/nginx.log`);
}
startNginx();

// Chromium caches nothing from a site whose certificate is in error, so it is told to trust this key.
const publicKey = new X509Certificate(readFileSync(CERTIFICATE)).publicKey.export({ type: "spki", format: "der" });
const browser = await chromium.launch({
  executablePath: execFileSync("sh", ["-c", "command -v chromium"]).toString().trim(),
  args: [`--ignore-certificate-errors-spki-list=${createHash("sha256").update(publicKey).digest("base64")}`],
  ignoreDefaultArgs: ["--disable-back-forward-cache"],
});
endings.push(() => browser.close());

/** What has gone wrong in any page of the present test. */
const faults = [];

/** Like `until`, but it fails at once after a fault. */
function eventually(what, holds) {
  return until(what, () => {
    assert.deepEqual(faults, []);
    return holds();
  });
}

/** Runs in each page before its scripts. It throws if the page shows an error or goes blank, however briefly. */
function prepare(login) {
  if (location.protocol !== "https:") return;
  localStorage.setItem("token", login);

  let wasShown = false;
  new MutationObserver(() => {
    const [alert, heading] = [document.querySelector("[role=alert]"), document.querySelector("h1")];
    if (alert) throw new Error(alert.textContent);
    if (wasShown && !heading) throw new Error("the page has gone blank");
    wasShown = Boolean(heading);
  }).observe(document, { childList: true, subtree: true });
}

async function stored(key) {
  let answer;
  await until("the cards are read", async () => (answer = await nodes[0].ask("GET", `/boards/${key}/cards`, admin)).status === 200);
  return answer.json().map(([author, text]) => `${author}: ${text}`);
}

/** Repeats an action until the returned function is called. */
function keepDoing(action, pauseMs) {
  let goesOn = true;
  const ended = (async () => {
    for (; goesOn; await pause(pauseMs)) await action();
  })().catch((error) => goesOn && faults.push(error.message));

  return () => {
    goesOn = false;
    return ended;
  };
}

/** A person with a browser profile of their own. */
class User {
  /** The cards that they have entered, as the page lists them. */
  entered = [];

  static async visit(context, name, url) {
    const profile = await browser.newContext({ viewport: { width: 400, height: 300 } });
    profile.setDefaultTimeout(90_000);
    await profile.addInitScript(prepare, token(name));

    const page = await profile.newPage();
    page.on("pageerror", (error) => faults.push(`${name}: ${error.message}`));
    page.on("response", (answer) => answer.status() >= 400 && faults.push(`${name}: ${answer.status()} for ${answer.url()}`));

    const user = Object.assign(new User(), { name, page });
    context.after(() => Promise.all([user.stop?.(), profile.close()]).then(() => faults.splice(0)));
    await page.goto(url);
    await user.hasLoaded();
    return user;
  }

  text(id) {
    return this.page.evaluate((id) => document.getElementById(id)?.textContent, id);
  }

  shows(id, text) {
    return eventually(`${this.name} sees "${text}"`, async () => (await this.text(id)) === text);
  }

  cards() {
    return this.page.locator("li").allTextContents();
  }

  hasLoaded() {
    return eventually(`${this.name} sees the board`, () => this.page.locator("ol").count());
  }

  async reload() {
    await this.page.reload();
    await this.hasLoaded();
  }

  /** Types the next card without saving it. */
  async draft(asStored = (text) => text) {
    const text = `card ${this.entered.length} of ${this.name}`;
    await this.page.getByLabel("Card").fill(text);
    this.entered.push(`${this.name}: ${asStored(text)}`);
  }

  async shout() {
    await this.draft((text) => text.toUpperCase());
    await this.page.getByText("Shout").click();
  }

  work() {
    this.stop = keepDoing(() => this.draft().then(() => this.page.keyboard.press("Enter")), 400);
  }

  async finishWork() {
    await this.stop();
    await this.shows("unsaved", "0 unsaved");
  }

  /** Waits for a card that the author enters from now on. */
  seesNextCardOf(author) {
    const next = author.entered.length;
    return eventually(`${this.name} sees a new card of ${author.name}`, async () => (await this.cards()).includes(author.entered[next]));
  }

  /** nginx chooses a node for each request, so some reload gets its page from a new node and its socket from an old one. */
  async meetOldNode() {
    await this.finishWork();
    await eventually("a new page meets an old node", async () => {
      await this.reload();
      return (await this.text("release")) === "second" && (await this.text("status")) === "other release";
    });
  }

  async seesAuthors(release) {
    await this.page.getByText("Authors").click();
    await this.shows("authors", `ann and bob, says the ${release} release`);
  }
}

test("a draft is saved in pagehide", async (context) => {
  const ann = await User.visit(context, "ann", `${PROXY}/b/drafts`);
  const isSaved = async (user, when) => {
    await eventually(`the draft is saved ${when}`, async () => (await stored("drafts")).includes(user.entered.at(-1)));
  };

  await ann.draft();
  await ann.reload();
  await isSaved(ann, "at a reload");

  await ann.draft();
  await ann.page.close({ runBeforeUnload: true });
  await isSaved(ann, "when its tab closes");

  // Playwright cannot reach a page that returns from the back-forward cache. So the page answers a card by itself, which
  // shows that it was kept, and that its watch and its calls work again.
  const bob = await User.visit(context, "bob", `${PROXY}/b/drafts`);
  await bob.page.evaluate(() => {
    const list = document.querySelector("ol");
    new MutationObserver(() => {
      if (list.lastChild.textContent !== "ann: are you back?") return;
      document.querySelector("input").value = "yes";
      document.getElementById("add").click();
    }).observe(list, { childList: true });
  });
  await bob.draft();
  await bob.page.goto(`${PROXY}/b/elsewhere`);
  await isSaved(bob, "at a navigation");

  await nodes[0].ask("POST", "/boards/drafts/add", token("ann"), { text: "are you back?" });
  await bob.page.evaluate("setTimeout(() => history.back())");
  await eventually("the page returns from the cache", async () => (await stored("drafts")).includes("bob: yes"));
  assert.deepEqual(await stored("drafts"), [...ann.entered, ...bob.entered, "ann: are you back?", "bob: yes"]);
});

test("two users work during a rolling deploy", async (context) => {
  const mobile = await network(proxyPort, { bitsPerSecond: 400_000, roundTripMs: 300 });
  const visit = (name, origin) => User.visit(context, name, `${origin}/b/plans`);
  const [ann, bob, eve] = await Promise.all([visit("ann", PROXY), visit("bob", mobile.url), visit("eve", PROXY)]);
  const bothGoOn = () => Promise.all([ann.seesNextCardOf(bob), bob.seesNextCardOf(ann)]);
  for (const user of [ann, bob]) user.work();
  await bothGoOn();

  // Eve stands for new visitors. She has no cache, and loads all files of the page again and again.
  const [loads, tools] = [[], await eve.page.context().newCDPSession(eve.page)];
  await tools.send("Network.enable");
  await tools.send("Network.setCacheDisabled", { cacheDisabled: true });
  eve.stop = keepDoing(async () => {
    await eve.reload();
    const release = await eve.text("release");
    await eve.seesAuthors(release);
    loads.push(release);
  }, 1000);
  const pageLoads = (before = loads.length) => eventually("a fresh page loads", () => loads.length > before);

  async function deploy(node) {
    await node.stop("SIGTERM");
    await pageLoads();
    await Object.assign(node, { variables: SECOND }).start();
    await node.run("wait", "settled");
    await pageLoads();
  }

  /** Nothing tells Bob's page of the cut, and he types on. */
  async function loseNetwork() {
    await bob.seesNextCardOf(bob);
    mobile.isDown = true;
    await bob.shows("status", "offline");
    mobile.isDown = false;
    await bob.seesNextCardOf(bob);
  }

  await pageLoads();
  await deploy(nodes[0]);
  await Promise.all([loseNetwork(), ann.meetOldNode().then(() => ann.work())]);
  await bothGoOn();
  await deploy(nodes[1]);
  await bothGoOn();

  // Ann calls a new method at the last old node. Her next cards have to stay behind that call.
  await ann.meetOldNode();
  await ann.shout();
  ann.work();
  await Promise.all([loseNetwork(), deploy(nodes[2])]);
  await bothGoOn();
  await Promise.all([ann.finishWork(), bob.finishWork(), pageLoads().then(eve.stop)]);

  async function checkCards() {
    const cards = await stored("plans");
    assert.equal(cards.length, ann.entered.length + bob.entered.length);
    for (const user of [ann, bob]) {
      assert.deepEqual(cards.filter((card) => card.startsWith(`${user.name}:`)), user.entered);
      await eventually(`${user.name} sees all cards`, async () => (await user.cards()).length >= cards.length);
      assert.deepEqual(await user.cards(), cards);
    }
    await ann.shows("counts", `${cards.length} cards, ${cards.length - 1} after the first`);
  }
  await checkCards();

  // Bob's tab is still of the first release, which no node runs any more. Only now does it ask for its lazy part.
  await Promise.all([bob.seesAuthors("first"), bob.shows("status", "other release")]);
  await Promise.all([ann.seesAuthors("second"), ann.shows("status", "same release")]);
  await bob.reload();
  await bob.shout();
  await bob.finishWork();
  await checkCards();

  assert.deepEqual([faults, loads[0], loads.at(-1)], [[], "first", "second"]);
  context.diagnostic(`${ann.entered.length} and ${bob.entered.length} cards, ${loads.length} fresh loads`);
});
