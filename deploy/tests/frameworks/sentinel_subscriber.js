// An ioredis subscriber stores each time that the test publishes, until it is killed. A second one
// has no failover detector, so it moves only when the server closes its connection.

const { setInterval } = require("node:timers");
const Redis = require("ioredis");
const { connection, report } = require("./sentinels");

const writer = new Redis(connection).on("error", report);
for (const [key, failoverDetector] of [
  ["time:ioredis-subscriber", true],
  ["time:ioredis-passive-subscriber", false],
]) {
  const subscriber = new Redis({ ...connection, failoverDetector }).on("error", report);
  subscriber.on("message", (_channel, time) => writer.set(key, time).catch(report));
  subscriber.subscribe("time");
  if (failoverDetector) setInterval(() => subscriber.ping().catch(report), 5000);
}
