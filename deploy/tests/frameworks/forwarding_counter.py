"""Clients with redis-py's defaults, each of which increments its own counter once."""

import os
import time
from concurrent.futures import ThreadPoolExecutor

from redis import Redis

CLIENTS = 10
# They start over this time, so that each meets the end of the lag at another age.
SPREAD_SECONDS = 5

host, port = os.environ["FIRST_NODE"].split(":")


def increment(number):
    time.sleep(number * SPREAD_SECONDS / CLIENTS)
    return Redis(host=host, port=int(port)).incr(f"counter:{number}")


with ThreadPoolExecutor(CLIENTS) as pool:
    counts = list(pool.map(increment, range(CLIENTS)))
assert counts == [1] * CLIENTS, counts
print("ok")
