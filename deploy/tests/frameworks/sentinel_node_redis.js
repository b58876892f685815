// node-redis through Sentinel, until it is killed. It writes the time, and its subscriber stores
// each time that the test publishes.

const { setTimeout: sleep } = require("node:timers/promises");
const { createSentinel } = require("redis");
const { login, report, sentinels } = require("./sentinels");

const client = createSentinel({
  name: "mymaster",
  sentinelRootNodes: sentinels,
  nodeClientOptions: login,
  // Without a timeout it waits for a frozen Sentinel forever. Pings keep a healthy one connected.
  sentinelClientOptions: { ...login, pingInterval: 1000, socket: { socketTimeout: 3000 } },
});
client.on("error", report);
const write = (key, time) => client.set(key, String(time)).catch(report);

(async () => {
  await client.connect();
  await client.subscribe("time", (time) => write("time:node-redis-subscriber", time));
  for (;;) {
    await write("time:node-redis", Date.now());
    await sleep(250);
  }
})();
