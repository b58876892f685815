// BullMQ: a job, a delayed job, a retried job and a flow, with results through QueueEvents.

const assert = require("node:assert/strict");
const { FlowProducer, Queue, QueueEvents, Worker } = require("bullmq");
const { first, second, run } = require("./nodes");

async function work(job) {
  if (job.name === "flaky" && job.attemptsMade === 0) throw new Error("the first attempt fails");
  const children = Object.values(await job.getChildrenValues());
  return children.reduce((sum, value) => sum + value, job.data.n * 2);
}

run(async () => {
  const queue = new Queue("jobs", { connection: first });
  const events = new QueueEvents("jobs", { connection: first });
  await events.waitUntilReady();
  const worker = new Worker("jobs", work, { connection: second });
  const result = async (added) => (await added).waitUntilFinished(events, 60_000);

  assert.equal(await result(queue.add("plain", { n: 1 })), 2);
  assert.equal(await result(queue.add("delayed", { n: 2 }, { delay: 300 })), 4);
  assert.equal(await result(queue.add("flaky", { n: 3 }, { attempts: 2 })), 6);
  const node = (n, children) => ({ name: "flow", queueName: "jobs", data: { n }, children });
  const flow = await new FlowProducer({ connection: first }).add(node(1, [node(2), node(3)]));
  assert.equal(await result(flow.job), 12);
  assert.deepEqual(await queue.getJobCounts("completed", "failed"), { completed: 6, failed: 0 });
  await worker.close();
});
