// node-redis and ioredis as cluster clients: each sees every key once, and node-redis reads from
// replicas. Arguments: a cluster port, and the number of keys `key:0`, `key:1`, ... that exist.

const assert = require("node:assert/strict");
const Redis = require("ioredis");
const { createCluster } = require("redis");

const [port, count] = process.argv.slice(2).map(Number);
const expected = Array.from({ length: count }, (_, i) => `key:${i}`).sort();
const sum = (numbers) => numbers.reduce((a, b) => a + b, 0);

async function nodeRedis() {
  const rootNodes = [{ url: `redis://127.0.0.1:${port}` }];
  const cluster = await createCluster({ rootNodes, useReplicas: true }).connect();
  assert.ok(cluster.replicas.length > 0, "replicas are listed");
  for (const key of expected) assert.equal(await cluster.get(key), "v");
  const clients = (nodes) => Promise.all(nodes.map((node) => cluster.nodeClient(node)));
  const masters = await clients(cluster.masters);
  assert.equal(sum(await Promise.all(masters.map((one) => one.dbSize()))), count);
  // A replica of the key's slot answers by itself instead of redirecting.
  const slot = await masters[0].clusterKeySlot("key:0");
  const replicas = await clients(cluster.slots[slot].replicas);
  assert.equal(replicas.length, 2);
  for (const replica of replicas) {
    assert.equal(await replica.get("key:0"), "v");
    assert.equal((await replica.role()).role, "slave");
  }
  cluster.destroy();
}

async function ioredis() {
  const cluster = new Redis.Cluster([{ host: "127.0.0.1", port }], { scaleReads: "slave" });
  for (const key of expected) assert.equal(await cluster.get(key), "v");
  const masters = cluster.nodes("master");
  assert.ok(masters.length > 1 && cluster.nodes("slave").length > 0);
  const listed = await Promise.all(masters.map((one) => one.keys("*")));
  assert.deepEqual(listed.flat().sort(), expected);
  const scanned = await Promise.all(masters.map((one) => one.scanStream({ count: 7 }).toArray()));
  assert.deepEqual(scanned.flat(2).sort(), expected);
  cluster.disconnect();
}

nodeRedis()
  .then(ioredis)
  .catch((error) => {
    console.error(error);
    process.exit(1);
  });
