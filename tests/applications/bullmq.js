// BullMQ: jobs, retries and delays, and the job of a killed worker, on one server or in a cluster.
"use strict";

const assert = require("node:assert");
const { fork } = require("node:child_process");
const { Queue, QueueEvents, Worker } = require("bullmq");
const { connect, isCluster } = require("./connect.js");

const DELAY = 100; // milliseconds

// For a cluster client, all keys must be in one slot.
const prefix = isCluster ? "{bull}" : "bull";
const open = () => ({ prefix, connection: connect({ maxRetriesPerRequest: null }) });

async function run(job) {
  if (job.name === "hang" && job.stalledCounter === 0) {
    process.send("hangs");
    return new Promise(() => setInterval(() => {}, 1000));
  }
  if (job.name === "fail once" && job.attemptsMade === 0) {
    throw new Error("the first attempt fails");
  }
  return { sum: job.data.first + job.data.second };
}

// Once a killed worker's lock on a job has expired, another worker takes the job over.
function work(lockDuration) {
  return new Worker("sums", run, { ...open(), lockDuration, stalledInterval: 100 });
}

async function main() {
  const queue = new Queue("sums", open());
  const events = new QueueEvents("sums", open());
  await events.waitUntilReady();
  const data = { first: 2, second: 3 };

  const child = fork(__filename, process.argv.slice(2), { env: { ...process.env, WORKER: "1" } });
  const hanging = await queue.add("hang", data);
  await new Promise((resolve) => child.once("message", resolve));
  const killed = new Promise((resolve) => child.once("exit", resolve));
  child.kill("SIGKILL");
  await killed;

  work(60_000);
  const jobs = await queue.addBulk([
    { name: "add", data },
    { name: "fail once", data, opts: { attempts: 2, backoff: 10 } },
    { name: "add", data, opts: { delay: DELAY } },
  ]);
  for (const job of [...jobs, hanging]) {
    assert.deepStrictEqual(await job.waitUntilFinished(events), { sum: 5 });
  }
  const delayed = await queue.getJob(jobs[2].id);
  assert.ok(delayed.processedOn - delayed.timestamp >= DELAY);
  const counts = await queue.getJobCounts();
  assert.strictEqual(counts.completed, 4);
  process.exit(0);
}

if (process.env.WORKER) {
  work(500);
} else {
  main();
}
