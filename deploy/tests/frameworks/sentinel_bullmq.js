// BullMQ and ioredis through Sentinel, until they are killed. Each job writes the time at which it
// was added, so a recent time shows that the producer and the worker both work.

const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");
const Redis = require("ioredis");

const sentinels = process.env.SENTINELS.split(",").map((address) => {
  const [host, port] = address.split(":");
  return { host, port: Number(port) };
});
const connection = { sentinels, name: "mymaster" };
const report = (error) => console.error(error.message);

const redis = new Redis({ ...connection, failoverDetector: true });
const queue = new Queue("times", { connection });
const worker = new Worker("times", (job) => redis.set("time:bullmq", job.data), { connection });
for (const client of [redis, queue, worker]) client.on("error", report);

(async () => {
  for (;;) {
    await queue.add("time", Date.now(), { removeOnComplete: true }).catch(report);
    await sleep(250);
  }
})();
