// ioredis: executes pipelines, one for each line of JSON, until its input ends.
"use strict";

const readline = require("node:readline");
const { connect } = require("./connect.js");

async function main() {
  const db = connect({ maxRetriesPerRequest: 0, password: process.env.REDIS_PASSWORD });
  // Requests report their own errors. The server may stop before the input ends.
  db.on("error", () => {});
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const requests = JSON.parse(line).map(([name, ...words]) => [name.toLowerCase(), ...words]);
    const replies = await db.pipeline(requests).exec();
    console.log(JSON.stringify(replies.map(([error, reply]) => (error ? error.message : reply))));
  }
  db.disconnect();
}

main();
