// Enqueues jobs, and prints in how many seconds a worker completes them: bullmq.js PORT QUEUE JOBS
"use strict";

const { Queue, Worker } = require("bullmq");

const CONCURRENCY = 16;
const BATCH = 100;

const [port, name, count] = process.argv.slice(2);
const connection = { host: "127.0.0.1", port: Number(port) };

function fail(error) {
  console.error(error);
  process.exit(1);
}

async function main() {
  const queue = new Queue(name, { connection }).on("error", fail);
  for (let first = 0; first < count; first += BATCH) {
    const length = Math.min(BATCH, count - first);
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
  worker.on("completed", () => {
    if (++completed === Number(count)) {
      console.log((performance.now() - began) / 1000);
      process.exit(0);
    }
  });
  await worker.run();
}

main().catch(fail);
