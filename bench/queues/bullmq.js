// Enqueues jobs, and prints in how many seconds a worker completes them:
// bullmq.js PORT QUEUE JOBS WARM_UP, with the warm-up in seconds.
"use strict";

const { Queue, Worker } = require("bullmq");

const CONCURRENCY = 16;
const BATCH = 100;

const [port, name, count, warmUp] = process.argv.slice(2);
const connection = { host: "127.0.0.1", port: Number(port) };

function fail(error) {
  console.error(error);
  process.exit(1);
}

// Returns the seconds in which a new worker completes a backlog of jobs.
async function complete(queue, jobs) {
  for (let first = 0; first < jobs; first += BATCH) {
    const length = Math.min(BATCH, jobs - first);
    const makeJob = (_, at) => ({ name: "add", data: { number: first + at } });
    await queue.addBulk(Array.from({ length }, makeJob));
  }
  const worker = new Worker(name, async (job) => job.data.number + 1, {
    connection,
    concurrency: CONCURRENCY,
    autorun: false,
  });
  await worker.waitUntilReady();
  const began = performance.now();
  let completed = 0;
  worker.on("error", fail).on("failed", (_, error) => fail(error));
  await new Promise((resolve) => {
    worker.on("completed", () => ++completed === jobs && resolve());
    worker.run().catch(fail);
  });
  const seconds = (performance.now() - began) / 1000;
  await worker.close();
  return seconds;
}

async function main() {
  const queue = new Queue(name, { connection }).on("error", fail);
  const began = performance.now();
  while (performance.now() - began < 1000 * warmUp) {
    await complete(queue, BATCH);
  }
  console.log(await complete(queue, Number(count)));
  process.exit(0);
}

main().catch(fail);
