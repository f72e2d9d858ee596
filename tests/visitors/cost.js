// Compares the memory and the CPU time of sockets in two builds of the ledger, each with its own generated client.
//
//   BEFORE=old/ledger LEDGER=target/release/ledger node tests/visitors/cost.js

import assert from "node:assert/strict";
import { readFileSync, readdirSync } from "node:fs";
import { test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";
import { TrustingSocket, WITH_KEY_FILE, cluster, token, until } from "./support.js";

const [SOCKETS, WRITERS, ROUNDS] = [3000, 32, 7];
const settings = [...WITH_KEY_FILE, "visitors.requests_per_second=999999", "visitors.sockets_max=9999", "visitors.new_keys_per_hour=999999"];
const login = token("ann");

const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);
const cpuMicros = ({ pid }) => sum(readdirSync(`/proc/${pid}/task`).map((task) => parseInt(readFileSync(`/proc/${pid}/task/${task}/schedstat`)))) / 1000;
const memoryKib = ({ pid }) => Number(readFileSync(`/proc/${pid}/status`, "utf8").match(/RssAnon:\s*(\d+)/)[1]);

/** A node with sockets that all follow one key. */
async function prepare(program) {
  const { nodes: [node] } = await cluster(program, 1, settings, true, { LEDGER_VERSION: "first-board" });
  const { connect } = await node.client();
  const open = () => connect(node.url, () => login, { WebSocket: TrustingSocket });
  const side = { node, apps: [open()], heard: 0 };
  await side.apps[0].boards("all").join();

  const before = memoryKib(node.process);
  while (side.apps.length <= SOCKETS) {
    side.apps.push(open());
    await new Promise((onStart) => side.apps.at(-1).boards("all").events(() => side.heard++, { onStart }));
  }
  await pause(2000);
  return Object.assign(side, { kibOfSocket: (memoryKib(node.process) - before) / SOCKETS });
}

async function write({ apps }, name, isWatched) {
  const writers = apps.slice(0, WRITERS).map(async (app, number) => {
    const board = app.boards(`${name} ${number}`);
    await board.join();
    const stop = isWatched ? board.cards.watch({}, () => {}) : () => {};
    for (let count = 0; count < 50; count++) await Promise.all([board.add({ text: "" }), pause(20)]);
    stop();
  });
  await Promise.all(writers);
}

async function broadcast(side) {
  for (let count = 0; count < 5; count++) {
    side.heard = 0;
    await side.apps[0].boards("all").add({ text: "" });
    await until("all have the event", () => side.heard === SOCKETS);
  }
}

test("sockets cost at most 1.1 times as much as before", async () => {
  const sides = [await prepare(process.env.BEFORE), await prepare(process.env.LEDGER)];
  const ratios = { memory: sides[1].kibOfSocket / sides[0].kibOfSocket };
  const loads = { write: (side, name) => write(side, name, false), watchedWrite: (side, name) => write(side, name, true), broadcast };

  for (const [name, load] of Object.entries(loads)) {
    const rounds = [];
    for (let round = 0; round < ROUNDS; round++) {
      const micros = [];
      for (const side of sides) {
        const before = cpuMicros(side.node.process);
        await load(side, name + round);
        micros.push(cpuMicros(side.node.process) - before);
      }
      rounds.push(micros[1] / micros[0]);
    }
    ratios[name] = rounds.sort((a, b) => a - b)[Math.floor(ROUNDS / 2)];
  }

  sides.forEach(({ apps }) => apps.forEach((app) => app.$close()));
  console.log(ratios, "KiB of a socket:", sides.map((side) => side.kibOfSocket));
  assert(Object.values(ratios).every((ratio) => ratio <= 1.1));
});
