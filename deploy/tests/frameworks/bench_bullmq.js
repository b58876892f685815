// BullMQ for `flotilla bench`: adds JOBS jobs at SERVER while a worker completes and removes them.
// Prints the seconds that this took.

const assert = require("node:assert/strict");
const { Queue, Worker } = require("bullmq");

const CONCURRENCY = 50;
const TIMEOUT_MS = 300_000;
const [host, port] = process.env.SERVER.split(":");
// Kvrocks reports a version of Redis that BullMQ would refuse.
const options = { connection: { host, port: Number(port) }, skipVersionCheck: true };
const jobs = Number(process.env.JOBS);

function fail(error) {
  console.error(String(error));
  process.exit(1);
}

async function main() {
  const queue = new Queue("jobs", options);
  const work = async (job) => job.data.n;
  const worker = new Worker("jobs", work, { ...options, concurrency: CONCURRENCY });
  queue.on("error", fail);
  worker.on("error", fail).on("failed", (_, error) => fail(error));
  const results = new Set();
  const completed = new Promise((resolve) => {
    worker.on("completed", (_, n) => results.add(n).size === jobs && resolve());
  });
  setTimeout(() => fail(`only ${results.size} of ${jobs} jobs completed`), TIMEOUT_MS);
  await Promise.all([queue.waitUntilReady(), worker.waitUntilReady()]);

  const started = Date.now();
  let next = 0;
  const produce = async () => {
    while (next < jobs) await queue.add("job", { n: next++ }, { removeOnComplete: true });
  };
  await Promise.all([completed, ...Array.from({ length: CONCURRENCY }, produce)]);
  const seconds = (Date.now() - started) / 1000;

  const left = await queue.getJobCountByTypes("waiting", "active", "failed", "completed");
  assert.equal(left, 0, `${left} jobs are left in the queue`);
  process.stdout.write(`${seconds}\n`, () => process.exit(0));
}

main().catch(fail);
