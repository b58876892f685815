// Redlock: one holder at a time of a lock on two unrelated keys.

const assert = require("node:assert/strict");
const Redis = require("ioredis");
const Redlock = require("redlock");
const { first, second, run } = require("./nodes");

run(async () => {
  const [one, other] = [first, second].map((node) => new Redlock([new Redis(node)]));
  const resources = ["redlock:account", "redlock:order"];
  const held = await (await one.lock(resources, 30_000)).extend(60_000);
  await assert.rejects(other.lock(resources, 1000), { name: "LockError" });
  await held.unlock();
  await (await other.lock(resources, 30_000)).unlock();
});
