"""redis-py's cluster client sees every key once, whether it asks its default node or all primaries.
Arguments: a cluster port, and the number of keys `key:0`, `key:1`, ... that exist."""

import sys

from redis.cluster import LoadBalancingStrategy, RedisCluster

port, count = map(int, sys.argv[1:])
expected = sorted(f"key:{i}".encode() for i in range(count))
replicas_only = LoadBalancingStrategy.ROUND_ROBIN_REPLICAS
client = RedisCluster(host="127.0.0.1", port=port, load_balancing_strategy=replicas_only)
assert len(client.get_primaries()) > 1 and client.get_replicas()
assert sorted(client.scan_iter(count=7)) == expected
for targets in ({}, {"target_nodes": RedisCluster.PRIMARIES}):
    assert sorted(client.keys(**targets)) == expected
    assert client.dbsize(**targets) == count
assert all(client.get(key) == b"v" for key in expected)
