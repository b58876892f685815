// rate-limiter-flexible: two application servers share one limit.

const assert = require("node:assert/strict");
const Redis = require("ioredis");
const { RateLimiterRedis, RateLimiterRes } = require("rate-limiter-flexible");
const { first, second, run } = require("./nodes");

run(async () => {
  const limiters = [first, second].map(
    (node) => new RateLimiterRedis({ storeClient: new Redis(node), points: 10, duration: 300 }),
  );
  const requests = Array.from({ length: 30 }, (_, n) => limiters[n % 2].consume("user"));
  const refused = (await Promise.allSettled(requests)).filter((one) => one.status === "rejected");
  assert.equal(refused.length, 20);
  for (const { reason } of refused) {
    assert.ok(reason instanceof RateLimiterRes && reason.msBeforeNext > 0, reason);
  }
  assert.equal((await limiters[0].get("user")).consumedPoints, 30);
});
