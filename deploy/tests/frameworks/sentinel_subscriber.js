// An ioredis subscriber stores each time that the test publishes, until it is killed. A second one
// sends no pings, so it moves only when the server closes its connection.

const { setInterval } = require("node:timers");
const Redis = require("ioredis");
const { connection, report } = require("./sentinels");

const writer = new Redis(connection).on("error", report);
for (const [key, pings] of [
  ["time:ioredis-subscriber", true],
  ["time:ioredis-passive-subscriber", false],
]) {
  const subscriber = new Redis(connection).on("error", report);
  subscriber.on("message", (_channel, time) => writer.set(key, time).catch(report));
  subscriber.subscribe("time");
  if (pings) setInterval(() => subscriber.ping().catch(report), 5000);
}
