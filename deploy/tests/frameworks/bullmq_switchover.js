// BullMQ completes 600 jobs while the test moves the queue's home. Each cluster runs a worker, and
// the producer turns to the other cluster when it gets READONLY. The jobs come in three waves, and
// a line on standard input starts each after the first, so that no move comes after the last job.

const assert = require("node:assert/strict");
const readline = require("node:readline");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");
const { first, second, run } = require("./nodes");

const WAVES = 3;
const WAVE_JOBS = 200;
const JOBS = WAVES * WAVE_JOBS;
const ATTEMPTS_MAX = 200;

function report(error) {
  if (!error.message.includes("READONLY")) console.error(error.message);
}

run(async () => {
  const lines = readline.createInterface({ input: process.stdin })[Symbol.asyncIterator]();
  const clusters = [first, second];
  const queues = clusters.map((connection) => new Queue("moves", { connection }));
  // A job that is running during a move cannot be completed, and returns when its lock expires.
  const recovery = { lockDuration: 2000, stalledInterval: 1000, maxStalledCount: ATTEMPTS_MAX };
  const options = { concurrency: 4, runRetryDelay: 200, ...recovery };
  const work = async (job) => sleep(20, job.data.n * 2);
  const start = (connection) => new Worker("moves", work, { connection, ...options });
  const workers = clusters.map(start);
  for (const client of [...queues, ...workers]) client.on("error", report);

  let home = 0;
  async function add(n) {
    for (let attempt = 1; ; attempt++) {
      try {
        return await queues[home].add("double", { n }, { attempts: 5 });
      } catch (error) {
        if (!error.message.includes("READONLY") || attempt === ATTEMPTS_MAX) throw error;
        home = 1 - home;
        await sleep(10);
      }
    }
  }

  // BullMQ numbers the jobs with INCR, so two writers would hand out one id twice.
  const ids = new Set();
  for (let n = 0; n < JOBS; n++) {
    if (n > 0 && n % WAVE_JOBS === 0) await lines.next();
    ids.add((await add(n)).id);
  }
  assert.equal(ids.size, JOBS);
  for (const queue of queues) {
    while ((await queue.getCompletedCount()) < JOBS) {
      assert.deepEqual((await queue.getFailed()).map((job) => job.failedReason), []);
      await sleep(100);
    }
    const results = (await queue.getCompleted()).map((job) => job.returnvalue);
    const expected = Array.from({ length: JOBS }, (_, n) => n * 2);
    assert.deepEqual(results.sort((a, b) => a - b), expected);
  }
});
