// ioredis with its default settings: several tasks increment keys over one connection until the
// input ends. Each line of input asks for some more increments, and is answered when they are done.
// The arguments are a port, and with a sentinel's port the name to ask it for.
"use strict";

const assert = require("node:assert");
const readline = require("node:readline");
const { setTimeout } = require("node:timers/promises");
const Redis = require("ioredis");

const [port, name] = process.argv.slice(2);
const address = { host: "127.0.0.1", port: Number(port) };
const db = new Redis(name ? { sentinels: [address], name } : address);
const counts = [0, 0, 0];
let isRunning = true;

async function increment(task) {
  const keys = [`{a}js${task}`, `{b}js${task}`];
  if (task === 0) return [await db.incr(keys[0]), await db.incr(keys[1])];
  const replies = await (task === 1 ? db.pipeline() : db.multi()).incr(keys[0]).incr(keys[1]).exec();
  return replies.map(([error, reply]) => error ?? reply);
}

async function work(task) {
  while (isRunning) {
    const expected = counts[task] + 1;
    assert.deepStrictEqual(await increment(task), [expected, expected]);
    counts[task] = expected;
  }
}

async function main() {
  const tasks = counts.map((_, task) => work(task));
  for await (const _ of readline.createInterface({ input: process.stdin })) {
    const goals = counts.map((count) => count + 10);
    while (counts.some((count, task) => count < goals[task])) await setTimeout(10);
    console.log("done");
  }
  isRunning = false;
  await Promise.all(tasks);
  db.disconnect();
}

main();
