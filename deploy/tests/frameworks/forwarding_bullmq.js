// One region's BullMQ producer and workers, until they are killed.

const { appendFileSync } = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");
const { first: connection, run } = require("./nodes");

const { LEDGER, QUEUES, REGION } = process.env;
const record = (event, job) => appendFileSync(LEDGER, `${event} ${job}\n`);
const report = (error) => console.error(String(error));

run(async () => {
  const work = async (job) => record("ran", job.name);
  const queues = QUEUES.split(",").map((name) => new Queue(name, { connection }));
  const workers = [REGION, "shared"].map((name) => new Worker(name, work, { connection }));
  for (const client of [...queues, ...workers]) client.on("error", report);
  for (;;) {
    for (const queue of queues) {
      const job = `${REGION}:${queue.name}:${Date.now()}`;
      await queue.add(job, {}).then(() => record("added", job), report);
      await sleep(250);
    }
  }
});
