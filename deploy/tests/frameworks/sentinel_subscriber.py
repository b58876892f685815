"""A redis-py subscriber stores each time that the test publishes, until it is killed.

It has no timeout of its own, so it moves only when the server closes its connection.
"""

import time

import redis
from sentinels import LOGIN, SENTINEL_KWARGS, SENTINELS

sentinel = redis.Sentinel(SENTINELS, sentinel_kwargs=SENTINEL_KWARGS, socket_timeout=5, **LOGIN)
client = sentinel.master_for("mymaster")

while True:
    try:
        with client.pubsub(ignore_subscribe_messages=True) as subscriber:
            subscriber.subscribe("time")
            while True:
                if message := subscriber.get_message(timeout=1):
                    client.set("time:redis-py-subscriber", message["data"])
    except redis.RedisError as error:
        print(repr(error), flush=True)
    time.sleep(0.25)
