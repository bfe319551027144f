// BullMQ, with flows: bullmq.js fill|work. See __init__.py.
"use strict";

const fs = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { FlowProducer, Queue, Worker } = require("bullmq");

const QUEUE = "backlog";
const BATCH = 100; // the first jobs of a batch without delays form a flow
const CHILDREN = 4;
const PRODUCERS = 4;

const setting = (name) => Number(process.env[name]);
const connection = { url: process.env.REDIS_URL };
const ledger = fs.openSync(process.env.LEDGER, "a");
const record = (line) => fs.writeSync(ledger, `${line}\n`);
const report = (error) => record(`error: ${error.message}`);

function makeJob(number) {
  const isDelayed = number >= setting("JOBS") - setting("DELAYED");
  return {
    name: "job",
    queueName: QUEUE,
    data: { text: `job-${number}`.padEnd(setting("JOB_BYTES"), ".") },
    opts: isDelayed ? { delay: 1000 } : {},
  };
}

async function fill() {
  const queue = new Queue(QUEUE, { connection }).on("error", report);
  const flows = new FlowProducer({ connection }).on("error", report);
  let next = 0;

  async function produce() {
    while (next < setting("JOBS")) {
      const length = Math.min(BATCH, setting("JOBS") - next);
      const jobs = Array.from({ length }, () => makeJob(next++));
      if (!jobs.at(-1).opts.delay) {
        const [parent, ...children] = jobs.splice(0, 1 + CHILDREN);
        // Without `lifo`, no parent would run until the end of the backlog.
        await flows.add({ ...parent, name: "parent", opts: { lifo: true }, children });
      }
      await queue.addBulk(jobs);
    }
  }

  await Promise.all(Array.from({ length: PRODUCERS }, produce));
  await Promise.all([queue.close(), flows.close()]);
}

async function runJob(job) {
  if (job.name === "parent") {
    const results = Object.keys(await job.getChildrenValues()).length;
    if (results !== CHILDREN) throw new Error(`a parent has ${results} results`);
  }
  await sleep(setting("JOB_SECONDS") * 1000);
  record(job.data.text.split(".", 1)[0]);
  return true;
}

function work() {
  const worker = new Worker(QUEUE, runJob, {
    connection,
    concurrency: setting("WORKERS"),
    lockDuration: setting("REDELIVERY_SECONDS") * 1000,
  });
  worker.on("error", report).on("failed", (_, error) => report(error));
  process.on("SIGTERM", () => worker.close().then(() => process.exit(0)));
}

({ fill, work })[process.argv[2]]();
