// The socket.io adapter: two servers on different nodes reach each other's clients.

const assert = require("node:assert/strict");
const { once } = require("node:events");
const http = require("node:http");
const { createAdapter } = require("@socket.io/redis-adapter");
const Redis = require("ioredis");
const { Server } = require("socket.io");
const { io } = require("socket.io-client");
const { first, second, run } = require("./nodes");

async function serve(node) {
  const [publisher, subscriber] = [new Redis(node), new Redis(node)];
  await once(subscriber, "ready");
  const listener = http.createServer().listen(0, "127.0.0.1");
  await once(listener, "listening");
  const server = new Server(listener, { adapter: createAdapter(publisher, subscriber) });
  await subscriber.ping(); // answered after the adapter's subscriptions
  return { server, port: listener.address().port };
}

run(async () => {
  const [one, other] = [await serve(first), await serve(second)];
  const connected = once(other.server, "connection");
  const client = io(`http://127.0.0.1:${other.port}`);
  const [socket] = await connected;
  socket.join("room");

  const received = once(client, "news");
  one.server.to("room").emit("news", { text: "hello" });
  assert.deepEqual(await received, [{ text: "hello" }]);
  // The adapter counts the servers that it must wait for with PUBSUB NUMSUB.
  const sockets = await one.server.in("room").fetchSockets();
  assert.deepEqual(sockets.map((remote) => remote.id), [socket.id]);
});
