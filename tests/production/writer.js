// ioredis with its default settings. For each line of input, one transaction increments two keys with
// that prefix. The answer is a JSON string: the transaction's error, or empty.
"use strict";

const readline = require("node:readline");
const Redis = require("ioredis");

const db = new Redis(process.env.REDIS_URL);

async function write(key) {
  const replies = await db.multi().incr(`${key}:a`).incr(`${key}:b`).exec();
  for (const [error] of replies) if (error) throw error;
  return "";
}

async function main() {
  for await (const key of readline.createInterface({ input: process.stdin })) {
    console.log(JSON.stringify(await write(key).catch(String)));
  }
  db.disconnect();
}

main();
