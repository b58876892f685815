// BullMQ and ioredis through Sentinel, until they are killed. Each job writes the time at which it
// was added, so a recent time shows that the producer and the worker both work.

const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");
const Redis = require("ioredis");
const { connection, report } = require("./sentinels");

const redis = new Redis(connection);
const queue = new Queue("times", { connection });
const worker = new Worker("times", (job) => redis.set("time:bullmq", job.data), { connection });
for (const client of [redis, queue, worker]) client.on("error", report);

(async () => {
  for (;;) {
    await queue.add("time", Date.now(), { removeOnComplete: true }).catch(report);
    await sleep(250);
  }
})();
