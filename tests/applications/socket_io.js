// A socket.io server with the classic Redis adapter, and one of its clients. A second server broadcasts each
// number that is posted to HTTP_PORT. The client prints what it gets, and the first server its reconnections.
"use strict";

const http = require("node:http");
const { createAdapter } = require("@socket.io/redis-adapter");
const { Server } = require("socket.io");
const { io } = require("socket.io-client");
const { connect } = require("./connect");

const [publisher, subscriber] = [connect(), connect()];
const sender = new Server({ adapter: createAdapter(publisher, connect()) });
const web = http.createServer(async (request, response) => {
  sender.emit("number", (await request.toArray()).join(""));
  await publisher.ping(); // its reply follows that of the adapter's PUBLISH
  response.end();
});
const receiver = new Server(web, { adapter: createAdapter(connect(), subscriber) });
subscriber.on("close", () => receiver.local.emit("number", "disconnected"));

web.listen(process.env.HTTP_PORT, "127.0.0.1", () => {
  io(`ws://127.0.0.1:${process.env.HTTP_PORT}`).on("number", (text) => console.log(`data: ${text}`));
});
