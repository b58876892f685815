"""redis-py writes the time until it is killed: through Sentinel, or through PROXY if that is set."""

import os
import time

import redis

if "PROXY" in os.environ:
    key, client = "time:haproxy", redis.Redis.from_url("redis://" + os.environ["PROXY"])
else:
    addresses = [address.split(":") for address in os.environ["SENTINELS"].split(",")]
    sentinels = [(host, int(port)) for host, port in addresses]
    # By default redis-py retries a dead Sentinel for seconds before it asks the next.
    options = {"socket_timeout": 1, "retry": None}
    sentinel = redis.Sentinel(sentinels, sentinel_kwargs=options)
    key, client = "time:redis-py", sentinel.master_for("mymaster")

while True:
    try:
        client.set(key, int(time.time() * 1000))
    except redis.RedisError as error:
        print(repr(error), flush=True)
    time.sleep(0.1)
