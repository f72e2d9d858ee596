// What a page sends or is owed arrives, in order and under the right name: at a close, on a slow network, during a deploy.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { describe, test } from "node:test";
import { TrustingSocket, WITH_KEY_FILE, cluster, directory, endings, network, nowSeconds, token, until } from "./support.js";

const settings = [...WITH_KEY_FILE, "visitors.requests_per_second=9999", "visitors.sockets_max=99", "http.body_bytes_max=1MiB"];
const { nodes, admin } = await cluster(process.env.LEDGER, 3, settings, true, { LEDGER_VERSION: "first-board" });
const client = await nodes[0].client();
const SLOW = { bitsPerSecond: 400_000, roundTripMs: 300 };
const texts = (count) => Array.from({ length: count }, (_, number) => String(number));
const stored = async (key) => (await nodes[0].ask("GET", `/boards/${key}/cards`, admin)).json();

function open(key, name, { url = nodes[0].url, getToken = () => token(name), connect = client.connect } = {}) {
  const statuses = [];
  const app = connect(url, getToken, { WebSocket: TrustingSocket, onStatus: (status) => statuses.push(status) });
  endings.push(app.$close);
  return { ...app.boards(key), app, statuses };
}

async function member(...words) {
  const board = open(...words);
  await board.join();
  return board;
}

/** The events, and then the code of the error that has ended them. */
function follow(board, after) {
  const heard = [];
  const ended = new Promise((end) => board.events((event) => heard.push(event), { after, onError: ({ code }) => end([...heard, code]) }));
  return { heard, ended };
}

describe("on one release", { concurrency: true, timeout: 120_000 }, () => {
  test("calls that are made before a close run", async () => {
    const board = await member("close", "ann");
    const calls = texts(100).map((text) => board.add({ text }).catch((error) => error.mayHaveRun));
    board.app.$close();

    await until("all have run", async () => (await stored("close")).length === 100);
    assert.deepEqual((await stored("close")).map(([, text]) => text), texts(100));
    assert((await Promise.all(calls)).every(Boolean));
  });

  test("the last events of a deleted key go to its last members only", async () => {
    const [ann, bob, eve] = [await member("last", "ann"), await member("last", "bob"), await member("last", "eve")];
    const followers = [ann, bob, eve].map((board) => follow(board, 0));
    await ann.add({ text: "a" });
    await until("all follow", () => followers.every(({ heard }) => heard.length));
    await Promise.all([ann.remove({ member: "eve" }), ann.add({ text: "secret" }), ann.close()]);

    const all = ["a", "secret", "closed", "not-permitted"];
    assert.deepEqual(await Promise.all(followers.map(({ ended }) => ended)), [all, all, ["a", "not-permitted"]]);

    // Members of the next board with this key get nothing of the first one, and the other way round.
    await Promise.all([eve.join(), eve.add({ text: "next" })]);
    assert.deepEqual([await follow(bob, 0).ended, await follow(eve, 1).ended], [all, ["not-permitted"]]);

    await nodes[0].run("entities", "delete", "boards", "last", "--yes");
    assert.deepEqual(await follow(bob, 0).ended, ["not-permitted"]);
  });

  test("an operator's deletion removes what a method's deletion has kept", async () => {
    const ann = await member("purge", "ann");
    await ann.close();
    await nodes[0].run("entities", "delete", "boards", "purge", "--yes");
    assert.deepEqual(await follow(ann, 0).ended, ["not-permitted"]);
  });

  test("the command generates the client that the nodes serve", async () => {
    execFileSync(process.env.LEDGER, ["entities", "typescript", directory], { env: nodes[0].variables });
    assert(readFileSync(`${directory}/client.js`).equals((await nodes[0].ask("GET", "/entities/client.js")).bytes));
  });

  test("subscriptions keep their place among the calls of a page that loads", async () => {
    const [board, seen] = [open("load", "ann"), []];
    board.join();
    board.cards.watch({}, (cards) => seen.push(cards.length), ({ code }) => seen.push(code));
    const { heard } = follow(board);
    await board.add({ text: "first" });

    assert.equal(seen.at(-1), 1);
    await until("the event comes", () => heard.length);
  });

  test("a watch has a write when its call returns", async () => {
    for (const { url } of [...nodes, ...nodes]) {
      const board = await member("fresh", "ann", { url });
      let shown;
      await new Promise((begun) => board.cards.watch({}, (cards) => begun((shown = cards.length))));

      for (const text of texts(10)) assert.equal(await board.add({ text }), shown);
      await Promise.all(texts(20).map(async (text) => assert((await board.add({ text })) <= shown)));
      await board.join();
    }
  });

  test("a guard can keep a new member from earlier events", async () => {
    const ann = await member("replay", "ann");
    await ann.add({ text: "before" });
    const bob = await member("replay", "bob");
    assert.deepEqual(await follow(bob, 0).ended, ["not-permitted"]);

    const followers = [follow(ann, 0), follow(bob, 1)];
    await ann.add({ text: "after" });
    await until("both have it", () => followers.every(({ heard }) => heard.includes("after")));
    assert.deepEqual(followers.map(({ heard }) => heard), [["before", "after"], ["after"]]);
  });

  for (const [what, text, times] of [["reply", "ä€", 100_000], ["call", "x".repeat(500_000), 0]]) {
    test(`a large ${what} passes a slow network`, async () => {
      const board = await member("slow", "ann", await network(nodes[0].port, SLOW));
      assert.equal(await board.repeat({ text, times }, { timeoutMs: 60_000 }), text.repeat(times));
      assert.equal(board.statuses.length, 1, "it has the same socket");
    });
  }

  test("on a slow network a watch skips outdated values, so calls get through", async () => {
    const ann = await member("stale", "ann");
    await ann.add({ text: "x".repeat(50_000) });
    const bob = await member("stale", "bob", await network(nodes[0].port, SLOW));
    const shown = [];
    await new Promise((begun) => bob.cards.watch({}, (cards) => begun(shown.push(cards.length))));

    for (const text of texts(60)) await ann.add({ text });
    const shownBefore = shown.length;
    assert.equal(await bob.add({ text: "" }), shown.at(-1));
    assert(shown.length - shownBefore <= 6, `${shown.length - shownBefore} values were ahead of the reply`);
  });

  test("a token is renewed between slow uploads", async () => {
    const getToken = () => token("ann", { exp: nowSeconds() + 6 });
    const board = await member("upload", "ann", { ...(await network(nodes[0].port, { bitsPerSecond: 1_600_000 })), getToken });
    await Promise.all(texts(16).map(() => board.repeat({ text: "x".repeat(250_000), times: 0 })));
    assert.equal(board.statuses.length, 1, "it has the same socket");
  });

  test("a request for a token that hangs is repeated", async () => {
    let requests = 0;
    await member("hang", "ann", { getToken: () => (requests++ ? token("ann") : new Promise(() => {})) });
    assert.equal(requests, 2);
  });

  test("a lost network is noticed while a call waits behind a subscription", async () => {
    const link = await network(nodes[0].port);
    const board = await member("silent", "ann", link);
    link.isDown = true;
    follow(board);
    const added = board.add({ text: "" });

    await until("it is noticed", () => board.statuses.length > 1);
    link.isDown = false;
    assert.equal(await added, 1);
  });

  for (const [who, next] of [["bob", token("bob")], ["nobody", null]]) {
    test(`a renewal as ${who} closes the client`, async () => {
      let late;
      const getToken = ({ renew }) => {
        if (renew) setTimeout(() => (late ??= board.add({ text: "late" }).catch(({ code }) => code)));
        return renew ? next : token("ann", { exp: nowSeconds() + 8 });
      };
      const board = open(who, "ann", { getToken });
      await board.join();

      await until("the token is renewed", () => late);
      assert.deepEqual([await late, board.statuses.at(-1).error?.code, await stored(who)], ["closed", "closed", []]);
    });
  }

  test("a page can have its login checked at once", async () => {
    let name = "ann";
    const board = await member("renew", name, { getToken: () => token(name) });
    board.app.$renew();
    assert.equal(await board.add({ text: "" }), 1);

    name = "bob";
    board.app.$renew();
    await assert.rejects(board.add({ text: "" }), { code: "closed", mayHaveRun: false });
  });

  test("the client of release dde38ead works", async () => {
    const methods = { join: "write", add: "write", cards: "read", repeat: "read", events: "events" };
    const script = execFileSync("git", ["show", "dde38ead:actors/entity/src/service/typescript/client.js"]).toString();
    const filled = script.replace("ENTITIES = {}", `ENTITIES = ${JSON.stringify({ boards: methods })}`);
    const board = await member("old", "ann", await import(`data:text/javascript,${encodeURIComponent(filled)}`));

    let shown;
    board.cards.watch({}, (cards) => (shown = cards.length));
    const { heard } = follow(board, 0);
    await Promise.all(texts(40).map((text) => board.add({ text })));
    await until("all has arrived", () => shown === 40 && heard.length === 40);
    assert.deepEqual([heard, (await board.repeat({ text: "x", times: 99_999 })).length], [texts(40), 99_999]);
  });
});

test("a new page waits for old nodes", async () => {
  const deploy = async (node) => {
    await node.stop("SIGTERM");
    await Object.assign(node, { variables: { LEDGER_VERSION: "second-board" } }).start();
  };
  await deploy(nodes[2]);
  
  // Most of these keys have an old leader, which must not skip the new argument.
  const { app } = open("", "ann", { ...(await nodes[2].client()), url: nodes[2].url });
  await Promise.all(texts(12).flatMap((key) => [app.boards(key).join(), app.boards(key).add({ text: "" })]));
  const skipping = Promise.all(texts(12).map((key) => app.boards(key).cards({ skip: 1 }).catch(String)));

  const board = await member("deploy", "ann", await nodes[2].client());

  const [shown, errors, options] = [{}, [], { timeoutMs: 200_000 }];
  board.count.watch({}, (count) => (shown.count = count), (error) => errors.push(error));
  board.cards.watch({ skip: 1 }, (cards) => (shown.cards = cards), (error) => errors.push(error));
  const calls = Promise.all([board.shout({ text: "a" }, options), board.add({ text: "b" }, options)]).catch((error) => error);
  await board.app.boards("other").join();
  assert.deepEqual([errors, board.statuses[0].isOtherRelease], [[], true]);

  for (const node of [nodes[0], nodes[1]]) await deploy(node);
  assert.deepEqual([await calls, (await skipping).flat()], [[1, 2], []]);
  await until("the watches go on", () => shown.count === 2 && shown.cards?.length === 1);
  assert.deepEqual([errors, board.statuses.findLast((status) => status.connected).isOtherRelease], [[], false]);
  await assert.rejects(board.cards({ typo: 1 }), { code: "bad-body" });
});
