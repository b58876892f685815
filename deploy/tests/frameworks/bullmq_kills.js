// BullMQ completes 1,000 jobs while the test kills the leader. The jobs come in four waves, and a
// line on standard input starts each after the first, so that no kill comes after the last job.

const assert = require("node:assert/strict");
const readline = require("node:readline");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");
const { first, second, run } = require("./nodes");

const WAVES = 4;
const WAVE_JOBS = 250;
const JOBS = WAVES * WAVE_JOBS;
const ATTEMPTS_MAX = 100;

// A write that was in flight at a kill has an unknown outcome. The job id makes a retry safe.
async function retried(action) {
  for (let attempt = 1; ; attempt++) {
    try {
      return await action();
    } catch (error) {
      if (attempt === ATTEMPTS_MAX) throw error;
      await sleep(100);
    }
  }
}

run(async () => {
  const lines = readline.createInterface({ input: process.stdin })[Symbol.asyncIterator]();
  const queue = new Queue("kills", { connection: first });
  // By default, a job whose start had an unknown outcome waits 30 s and may stall only once.
  const recovery = { lockDuration: 2000, stalledInterval: 1000, maxStalledCount: ATTEMPTS_MAX };
  const work = async (job) => sleep(20, job.data.n * 2);
  const worker = new Worker("kills", work, { connection: second, concurrency: 4, ...recovery });
  for (const client of [queue, worker]) client.on("error", (error) => console.error(error.message));

  for (let n = 0; n < JOBS; n++) {
    if (n > 0 && n % WAVE_JOBS === 0) await lines.next();
    // BullMQ counts an attempt as failed if the reply to its completion is -UNKNOWN.
    await retried(() => queue.add("double", { n }, { jobId: `job-${n}`, attempts: 5 }));
  }
  while ((await retried(() => queue.getCompletedCount())) < JOBS) {
    const failed = await retried(() => queue.getFailed());
    assert.deepEqual(failed.map((job) => job.failedReason), []);
    await sleep(100);
  }
  const results = (await queue.getCompleted()).map((job) => job.returnvalue).sort((a, b) => a - b);
  assert.deepEqual(results, Array.from({ length: JOBS }, (_, n) => n * 2));
  const left = await queue.getJobCounts("active", "waiting", "failed");
  assert.equal(left.active + left.waiting + left.failed, 0);
});
