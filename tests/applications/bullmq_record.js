// BullMQ with its default settings: makes a job of each number in the list `todo`, and runs it.
"use strict";

const { Queue, Worker } = require("bullmq");
const { connect } = require("./connect.js");

const open = () => connect({ maxRetriesPerRequest: null });

function fail(error) {
  console.error(error);
  process.exit(1);
}

async function main() {
  const [input, output] = [open(), open()];
  const queue = new Queue("numbers", { connection: open() }).on("error", fail);
  const record = (job) => output.rpush("runs", job.data.number);
  new Worker("numbers", record, { connection: open() }).on("error", fail);
  for (;;) {
    const [, number] = await input.blpop("todo", 0);
    await queue.add("record", { number });
  }
}

main().catch(fail);
