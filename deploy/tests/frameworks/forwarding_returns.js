// A program whose tasks share one connection with the defaults of ioredis, until it is killed.

const { setTimeout: sleep } = require("node:timers/promises");
const Redis = require("ioredis");
const { first, run } = require("./nodes");

const redis = new Redis(first);
const report = (error) => console.error(String(error));

async function read() {
  console.log(`read ${await redis.get("stored")}`);
}

async function write() {
  const key = `ioredis:${Date.now()}`;
  const count = await redis.incr(key);
  console.log(`wrote ${key} ${count} ${await redis.get(key)}`);
}

async function repeat(task) {
  for (;;) {
    await task().catch(report);
    await sleep(50);
  }
}

redis.on("error", report);
run(() => Promise.all([read, write].map(repeat)));
