"""A reader and a writer with redis-py's defaults, until they are killed."""

import os
import time
from threading import Thread

from redis import Redis, RedisError

host, port = os.environ["FIRST_NODE"].split(":")
redis = Redis(host=host, port=int(port), decode_responses=True)


def read():
    return f"read {redis.get('stored')}"


def write():
    key = f"redis-py:{time.time_ns() // 1_000_000}"
    return f"wrote {key} {redis.incr(key)} {redis.get(key)}"


def repeat(task):
    while True:
        try:
            line = task()
        except RedisError as error:
            line = repr(error)
        os.write(1, f"{line}\n".encode())
        time.sleep(0.05)


for task in (read, write):
    Thread(target=repeat, args=(task,)).start()
