// Drives the generated client through random calls, subscriptions, renewals, cuts and closes, against three secured nodes.
// SEEDS=7 or SEEDS=1..50 chooses the seeds; both ends count. A seed fixes the steps, but not their timing.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { describe, test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";
import { TrustingSocket, WITH_KEY_FILE, cluster, network, nowSeconds, token, until } from "./support.js";

const [FIRST_SEED, LAST_SEED = FIRST_SEED] = (process.env.SEEDS ?? "1..3").split("..").map(Number);
assert(FIRST_SEED <= LAST_SEED, "SEEDS is a number, or a range such as 1..50");
const SIDE_BY_SIDE = 3;
const STEPS = 120;
const NAMES = ["ann", "bob", "eve"];
/** It is longer than `until` waits, so a call that is stuck fails the test. */
const PATIENT_MS = 600_000;

const settings = [...WITH_KEY_FILE, "visitors.requests_per_second=9999", "visitors.sockets_max=999"];
const { nodes, admin } = await cluster(process.env.LEDGER, 3, settings, true, { LEDGER_VERSION: "first-board" });
const { connect } = await nodes[0].client();

/** Returns a function that draws a whole number below its argument. */
function dice(seed) {
  let throws = 0;
  return (bound) => createHash("sha256").update(`${seed} ${throws++}`).digest().readUInt32BE() % bound;
}

/** One client, from `connect` to its close, with all that it has sent and seen. */
class Tab {
  writes = [];
  watches = [];
  followers = [];
  openCalls = 0;
  connections = 0;
  renewals = 0;
  isConnected = false;
  isClosed = false;
  /** The client has been given a token that is not its first visitor's. */
  knowsOfSwitch = false;

  constructor({ name, links, faults, tabs }, tokenSeconds) {
    Object.assign(this, { name, faults, loggedIn: name, label: `${name}.${tabs.length}` });
    const getToken = ({ renew }) => {
      this.renewals += renew;
      this.knowsOfSwitch ||= this.loggedIn !== name;
      return this.loggedIn && token(this.loggedIn, { exp: nowSeconds() + tokenSeconds });
    };
    const onStatus = ({ connected, visitor, error }) => {
      this.isConnected = connected;
      this.connections += connected;
      this.isClosed ||= error?.code === "closed";
      this.expect(!connected || visitor === name, `it is connected as ${visitor}`);
    };
    this.app = connect(links.map((link) => link.url), getToken, { WebSocket: TrustingSocket, onStatus });
  }

  /** An exception in a callback would not name its seed, so faults are collected. */
  expect(holds, fault) {
    if (!holds) this.faults.push(`${this.label}: ${fault}`);
  }

  live(subscriptions, key) {
    return subscriptions.filter((it) => !this.isClosed && !it.isStopped && it.key === key);
  }

  failed(error, mayTimeOut) {
    const isExpected = error.code === "closed" ? this.isClosed : error.code === "timeout" && mayTimeOut;
    this.expect(isExpected, `${error.code}: ${error.message}`);
  }

  track(call) {
    this.openCalls++;
    call.finally(() => this.openCalls--);
  }

  settled() {
    return until(`every promise of ${this.label} settles`, () => !this.openCalls);
  }

  write(key, timeoutMs = PATIENT_MS) {
    const text = `${this.label}.${this.writes.length}`;
    const write = { key, text, isForbidden: this.knowsOfSwitch || this.isClosed, followers: this.live(this.followers, key) };
    this.writes.push(write);

    const resolved = (position) => {
      write.position = position;
      for (const { cards } of this.live(this.watches, key).filter((watch) => watch.cards)) {
        write.wasWatched = true;
        this.expect(cards[position - 1]?.[1] === text, `${text} has resolved as card ${position}, while a watch has ${cards.length}`);
      }
    };
    const rejected = (error) => this.failed((write.error = error), timeoutMs < PATIENT_MS);
    this.track(this.app.boards(key).add({ text }, { timeoutMs }).then(resolved, rejected));
  }

  read(key) {
    const earlier = this.writes.filter((write) => write.key === key);
    const resolved = (cards) => this.expect(!earlier.some((write) => write.position > cards.length), "a read lacks an earlier write");
    this.track(this.app.boards(key).cards({}, { timeoutMs: PATIENT_MS }).then(resolved, (error) => this.failed(error)));
  }

  watch(key) {
    const watch = { key };
    const onReply = (cards) => {
      const grows = !watch.cards || (cards.length > watch.cards.length && watch.cards.every(([, text], at) => cards[at][1] === text));
      this.expect(grows, `a watch goes from ${watch.cards?.length} cards to ${cards.length}, which do not continue them`);
      this.expect(!watch.isStopped && !this.isClosed, "a watch goes on after its end");
      watch.cards = cards;
    };
    watch.stop = this.app.boards(key).cards.watch({}, onReply, (error) => this.failed(error));
    this.watches.push(watch);
  }

  /** Each card is one event, so the id of an event is the position of its card. */
  follow(key, after) {
    const follower = { key, after, texts: [] };
    const onStart = (lastId) => {
      this.expect(follower.after === undefined, "events start twice");
      follower.after = lastId;
    };
    const onEvent = (text, id) => {
      const expected = follower.after + follower.texts.push(text);
      this.expect(id === expected, `event ${id} comes instead of ${expected}`);
      this.expect(!follower.isStopped && !this.isClosed, "events go on after their end");
    };
    follower.stop = this.app.boards(key).events(onEvent, { after, onStart, onError: (error) => this.failed(error) });
    this.followers.push(follower);
  }

  close() {
    this.isClosed = true;
    this.app.$close();
  }

  /** Whether all live subscriptions have reached the last one of so many cards. */
  hasCaughtUp(key, count) {
    const followers = this.live(this.followers, key).map(({ after, texts }) => after + texts.length);
    return [...followers, ...this.live(this.watches, key).map(({ cards }) => cards?.length)].every((seen) => seen === count);
  }

  /** Compares what the tab has been told with the cards that are stored in the end. */
  compare(key, cards) {
    const [texts, isOfKey] = [cards.map(([, text]) => text), (it) => it.key === key];
    let lastPosition = 0;

    for (const { text, position, error, isForbidden, followers } of this.writes.filter(isOfKey)) {
      const storedAt = texts.indexOf(text) + 1;
      if (storedAt) assert.equal(cards[storedAt - 1][0], this.name, `${text} is stored under its author's name`);
      if (isForbidden) assert(!storedAt, `${text} is stored, though it was made after a close or a change of the user`);
      if (error) {
        assert(error.mayHaveRun || !storedAt, `${text} is stored, though it has failed with ${error.code} and without mayHaveRun`);
        continue;
      }

      assert.equal(storedAt, position, `${text} is stored where its reply says`);
      assert(position > lastPosition, `${text} has overtaken an earlier call`);
      assert(!followers.some(({ after }) => after >= position), `${text} has overtaken a subscription to events`);
      lastPosition = position;
    }

    for (const { cards: seen = [] } of this.watches.filter(isOfKey)) assert.deepEqual(seen, cards.slice(0, seen.length));
    for (const { after = 0, texts: heard } of this.followers.filter(isOfKey)) assert.deepEqual(heard, texts.slice(after, after + heard.length));
  }
}

/** How often each method of `User` is chosen. */
const WEIGHTS = { write: 24, burst: 5, hurry: 6, read: 5, watch: 9, follow: 7, stop: 8, wait: 16, renew: 4, reset: 5, silence: 2, close: 3, switchUser: 2 };
const CHOICES = Object.entries(WEIGHTS).flatMap(([step, weight]) => Array(weight).fill(step));

/** Later seeds use the networks of earlier ones, so that the ports suffice. */
const spareLinks = [];
const newLinks = () => Promise.all(nodes.map((node, number) => network(node.port, { roundTripMs: 15 * number })));

/** A person with one tab at a time, and with a network of their own to each node. */
class User {
  tabs = [];
  /** The client needs seconds to notice a silent cut, so only the first one is left to it. */
  hasHadSilence = false;

  constructor(seed, name, links, faults) {
    Object.assign(this, { name, links, faults, below: dice(`${seed} ${name}`) });
    this.open();
  }

  open() {
    this.tab = new Tab(this, [2, 2, 3, 3600][this.below(4)]);
    this.tabs.push(this.tab);
  }

  async work(keys) {
    for (let step = 0; step < STEPS && !this.faults.length; step++) {
      await this[CHOICES[this.below(CHOICES.length)]](keys[this.below(keys.length)]);
      if (this.below(2)) await pause(this.below(80));
    }

    // With a call waiting, the client soon notices a connection that is still silent.
    for (const key of keys) for (const step of ["watch", "follow", "write"]) this[step](key);
    for (const tab of this.tabs) await tab.settled();
  }

  write(key) {
    this.tab.write(key);
  }

  /** It can have more calls than the client sends at once. */
  burst(key) {
    for (let left = 2 + this.below(20); left; left--) this.write(key);
  }

  hurry(key) {
    this.tab.write(key, 1 + this.below(40));
  }

  read(key) {
    this.tab.read(key);
  }

  watch(key) {
    this.tab.watch(key);
  }

  follow(key) {
    this.tab.follow(key, this.below(3) ? undefined : 0);
  }

  stop(key) {
    const live = this.tab.live([...this.tab.watches, ...this.tab.followers], key);
    if (live.length) Object.assign(live[this.below(live.length)], { isStopped: true }).stop();
  }

  wait() {
    return this.tab.settled();
  }

  renew() {
    this.tab.app.$renew();
  }

  reset() {
    this.links.forEach((link) => link.reset());
  }

  /** The cut takes a call or its reply, depending on the pause before it. */
  async silence(key) {
    this.write(key);
    await pause(this.below(30));
    this.links.forEach((link) => (link.isDown = true));
    this.write(key);
    await pause(50 + this.below(200));
    this.links.forEach((link) => (link.isDown = false));

    if (this.hasHadSilence) return this.reset();
    this.hasHadSilence = true;
    await this.wait();
  }

  close(key) {
    this.tab.close();
    this.write(key);
    this.open();
  }

  /** The client learns of it by `$renew` or from its next connection, unless a short token is renewed before that. */
  async switchUser(key) {
    const { tab } = this;

    // A connection that is still being made has the earlier token, and the reset below could miss it.
    await until(`${tab.label} is connected`, () => tab.isConnected);
    tab.loggedIn = [null, ...NAMES.filter((name) => name !== this.name)][this.below(NAMES.length)];

    for (let left = this.below(2) * 12; left; left--) {
      this.write(key);
      await pause(60);
    }
    if (this.below(2)) this.renew();
    else this.reset();
    this.write(key);
    await until(`${tab.label} closes, because the user has changed`, () => tab.isClosed);
    this.open();
  }
}

/** A loaded node may refuse a request, and those of this test are safe to repeat. */
async function ask(method, path, login) {
  let answer;
  await until(`${path} answers`, async () => [200, 204].includes((answer = await nodes[0].ask(method, path, login)).status));
  return answer;
}

async function checkKey(key, tabs) {
  // A call that has failed with `mayHaveRun` can still arrive, so the cards are read again each time.
  let cards;
  await until(`every live subscription of ${key} has its present value`, async () => {
    cards = (await ask("GET", `/boards/${key}/cards`, admin)).json();
    return tabs.every((tab) => tab.hasCaughtUp(key, cards.length));
  });

  const sent = new Set(tabs.flatMap((tab) => tab.writes.filter((write) => write.key === key).map(({ text }) => text)));
  for (const [, text] of cards) assert(sent.delete(text), `${text} is stored twice, or was not sent to ${key}`);
  for (const tab of tabs) tab.compare(key, cards);
}

/** A run in which little has happened would prove nothing. */
function checkAmounts(tabs, context) {
  const writes = tabs.flatMap((tab) => tab.writes);
  const sum = (count) => tabs.reduce((total, tab) => total + count(tab), 0);
  const amounts = [
    ["resolved writes", writes.filter((write) => write.position).length, 80],
    ["of them under a watch", writes.filter((write) => write.wasWatched).length, 10],
    ["rejected writes", writes.filter((write) => write.error).length, 5],
    ["events", sum((tab) => tab.followers.flatMap(({ texts }) => texts).length), 50],
    ["reconnections", sum((tab) => Math.max(tab.connections - 1, 0)), 3],
    ["renewals", sum((tab) => tab.renewals), 3],
    ["closes", sum((tab) => tab.isClosed), 3],
  ];

  context.diagnostic(amounts.map(([what, count]) => `${count} ${what}`).join(", "));
  for (const [what, count, least] of amounts) assert(count >= least, `there were only ${count} ${what}`);
}

async function run(seed, context) {
  const [keys, faults, users] = [[`${seed}-a`, `${seed}-b`], [], []];
  for (const name of NAMES) {
    for (const key of keys) await ask("POST", `/boards/${key}/join`, token(name));
  }

  try {
    for (const name of NAMES) users.push(new User(seed, name, spareLinks.pop() ?? (await newLinks()), faults));
    await Promise.all(users.map((user) => user.work(keys).catch((error) => faults.push(error.stack))));
    assert.deepEqual(faults, []);

    const tabs = users.flatMap((user) => user.tabs);
    for (const key of keys) await checkKey(key, tabs);
    assert.deepEqual(faults, []);
    checkAmounts(tabs, context);
  } finally {
    for (const user of users) {
      user.tab.close();
      user.reset();
      spareLinks.push(user.links);
    }
  }
}

describe("random steps of three users", { concurrency: SIDE_BY_SIDE }, () => {
  for (let seed = FIRST_SEED; seed <= LAST_SEED; seed++) test(`SEEDS=${seed}`, (context) => run(seed, context));
});
