"""redis-py's cluster client increments counters until the key `cluster:stop` exists, and checks
every reply. It counts its rounds in `cluster:rounds`. Argument: a cluster port."""

import sys

from redis.cluster import RedisCluster

client = RedisCluster(host="127.0.0.1", port=int(sys.argv[1]), socket_timeout=90)
keys = [f"cluster:{i}" for i in range(12)] + ["cluster:rounds"]
rounds = 0
while not client.exists("cluster:stop"):
    rounds += 1
    for key in keys:
        replies = client.incr(key), int(client.get(key))
        assert replies == (rounds, rounds), (key, rounds, replies)
