// The generated client against a secured cluster of three nodes.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";
import { TrustingSocket, WITH_KEY_FILE, cluster, endings, nowSeconds, restartEach, token, until } from "./support.js";

const { connect } = await import(`${process.env.GENERATED}/clubs/client.js`);
const settings = [...WITH_KEY_FILE, "visitors.requests_per_second=9999", "visitors.clock_tolerance=1s"];
const { nodes, admin } = await cluster(process.env.LEDGER, 3, settings);
const upTo = (count) => Array.from({ length: count }, (_, number) => number + 1);

async function member(key, name, getToken = () => token(name)) {
  const statuses = [];
  const app = connect(nodes.map((node) => node.url), getToken, { WebSocket: TrustingSocket, onStatus: (it) => statuses.push(it) });
  endings.push(app.$close);
  await app.clubs(key).join();
  return { ...app.clubs(key), close: app.$close, statuses };
}

test("values arrive as they were sent", async () => {
  const club = await member("values/ä?", "ann");
  const map = JSON.parse('{"__proto__": 1, "\\"12345678901234567890\\\\": 2}');
  for (const sample of [
    [2n ** 64n - 1n, -(2n ** 63n), 2 ** 60, { kind: "Tree", children: [{ kind: "Dot" }], "odd name": true }, map],
    [2 ** 53 - 1, 2n ** 53n + 1n, 0.1 + 0.2, null, {}],
  ]) {
    assert.deepEqual(await club.echo({ sample }), sample);
  }

  for (const first of [2 ** 60, NaN, -1]) await assert.rejects(club.echo({ sample: [first, 0, 0, null, {}] }), { code: "bad-call" });
  await assert.rejects(club.say({ text: "x".repeat(100_000) }), { code: "too-large", mayHaveRun: false });
  await assert.rejects(club.say({ text: "\ud800" }), { code: "bad-call" });
  assert((await Promise.all(upTo(20).map(() => club.large({ bytes: 1_500_000 })))).every(([, text]) => text.length === 1_500_000));
});

test("a watch outlasts an Err, and ends with its guard", async () => {
  const [ann, bob, seen, names] = [await member("w", "ann"), await member("w", "bob"), [], []];
  bob.even.watch({}, (count) => seen.push(count), (error) => seen.push(error.error ?? error.code));
  const stops = [ann, bob].map((club) => club.who.watch({}, (reply) => names.push(reply.join(""))));
  for (const count of [1, 2, 3]) {
    await until("the replies come", () => seen.length === count && names.length === 2 * count);
    if (count === 3) await nodes[0].ask("POST", "/clubs/w/remove", admin, { member: "bob" }).then(() => stops.forEach((stop) => stop()));
    await ann.say({ text: "" });
  }

  await until("the watch ends", () => seen.length === 4);
  assert.deepEqual([seen, names.sort().join()], [[0, { kind: "Dot" }, 2, "not-permitted"], "ann0,ann1,ann2,bob0,bob1,bob2"]);
  assert.deepEqual(await ann.even.try(), { ok: false, error: { kind: "Dot" } });
});

test("missed events are reported", async () => {
  const club = await member("m", "ann");
  assert.deepEqual(await Promise.all(upTo(1010).map(() => club.say({ text: "x".repeat(200) }, { timeoutMs: 200_000 }))), upTo(1010));
  assert.equal(await new Promise((onStart) => club.events(assert.fail, { after: 1, onStart })), 1010);
  assert.equal((await new Promise((onError) => club.events(assert.fail, { after: 1, onError }))).code, "behind");

  const ids = [];
  club.events((_, id) => ids.push(id - 10), { after: 10 });
  await until("the kept ones come", () => ids.length >= 1000);
  assert.deepEqual(ids, upTo(1000));
});

test("a renewed token brings its claims", async () => {
  const claims = { staff: true };
  const short = () => token("ann", { ...claims, exp: nowSeconds() + 6 });
  const [club, socket] = [await member("t", "ann", short), await nodes[0].loggedIn(short())];
  const error = await new Promise((ended) => club.cell.watch({}, () => (claims.staff = false), ended));
  assert.equal(error.code, "not-permitted");
  assert.match((await socket.answer(null)).problem.detail, /expired/);

  assert.equal(await club.count(), 0);
  assert.equal(club.statuses.length, 1, "it has the same socket");
  club.close();
  await assert.rejects(club.count(), { code: "closed" });
});

test("calls keep their order while nodes fail", async () => {
  const clubs = await Promise.all(upTo(6).map((name) => member("f", String(name))));
  for (const club of clubs) {
    Object.assign(club, { heard: [], counts: [], said: 0 });
    club.events((event) => club.heard.push(event), { after: 0 });
    club.count.watch({}, (count) => club.counts.push(count));
  }

  let goesOn = true;
  const talking = clubs.map(async (club, number) => {
    while (goesOn) await Promise.all([pause(800), ...upTo(4).map(() => club.say({ text: `${number} ${++club.said}` }, { timeoutMs: 90_000 }))]);
  });
  const progress = () => 3 * Math.min(...clubs.map((club) => club.said));
  try {
    await restartEach(nodes, progress);

    // A frozen node goes on with its calls after they were repeated elsewhere.
    const [frozen, before] = [nodes.find((node) => clubs[0].statuses.findLast((it) => it.connected).url.includes(node.port)), progress()];
    frozen.process.kill("SIGSTOP");
    await until("all go on", () => progress() > before + 40 && clubs[0].statuses.at(-1).url?.includes(frozen.port) === false);
    frozen.process.kill("SIGCONT");
  } finally {
    goesOn = false;
  }
  await Promise.all(talking);

  const total = clubs.reduce((sum, club) => sum + club.said, 0);
  for (const [number, { heard, counts, said }] of clubs.entries()) {
    await until("all has arrived", () => heard.length >= total && counts.at(-1) === total);
    assert.deepEqual(heard.map(([count]) => count), upTo(total));
    assert.deepEqual(heard.filter(([, text]) => text.startsWith(number)).map(([, text]) => Number(text.slice(2))), upTo(said));
    assert(counts.every((count, at) => at === 0 || counts[at - 1] < count));
  }
});

test("a read may take longer than the node's default deadline", async () => {
  const club = await member("slow", "ann");
  assert.equal(await club.ponder({ seconds: 11 }, { timeoutMs: 60_000 }), 11);
});

test("a timeout says what is known", async () => {
  const club = await member("u", "ann");
  nodes.forEach((node) => node.process.kill("SIGSTOP"));
  const { code, mayHaveRun, idempotencyKey } = await club.say({ text: "" }, { timeoutMs: 100 }).catch((error) => error);
  nodes.forEach((node) => node.process.kill("SIGCONT"));
  assert.deepEqual([code, mayHaveRun, await club.say({ text: "" }, { idempotencyKey }), await club.count()], ["timeout", true, 1, 1]);
});
