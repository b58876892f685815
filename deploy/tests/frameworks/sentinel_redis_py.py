"""redis-py writes the time until it is killed: through Sentinel, or through PROXY if that is set."""

import os
import time

import redis
from sentinels import LOGIN, SENTINEL_KWARGS, SENTINELS

if "PROXY" in os.environ:
    key, client = "time:haproxy", redis.Redis.from_url("redis://" + os.environ["PROXY"])
else:
    sentinel = redis.Sentinel(SENTINELS, sentinel_kwargs=SENTINEL_KWARGS, socket_timeout=5, **LOGIN)
    key, client = "time:redis-py", sentinel.master_for("mymaster")

while True:
    try:
        client.set(key, int(time.time() * 1000))
    except redis.RedisError as error:
        print(repr(error), flush=True)
    time.sleep(0.1)
