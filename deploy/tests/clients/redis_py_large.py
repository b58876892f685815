"""Large commands with redis-py's default timeout and retries. Argument: a node's plain port."""

import sys
import threading
import time

import redis

ELEMENTS = 1_000_000
MEMBERS = 200_000
BATCH = 2_000
SOURCES = 32
TRIM_SECONDS_MAX = 1.0

client = redis.Redis(host="127.0.0.1", port=int(sys.argv[1]))

for first in range(0, ELEMENTS, BATCH):
    client.rpush("queue", *range(first, first + BATCH))
began = time.monotonic()
assert client.ltrim("queue", ELEMENTS // 2, -1)
seconds = time.monotonic() - began
print(f"LTRIM took {seconds:.3f} s")
assert seconds < TRIM_SECONDS_MAX
assert client.llen("queue") == ELEMENTS // 2
assert client.lpop("queue") == str(ELEMENTS // 2).encode()

# This may outlast the timeout. Each run would halve the scores.
for first in range(0, MEMBERS, BATCH):
    client.zadd("board", dict.fromkeys(range(first, first + BATCH), 1024))
began = time.monotonic()
assert client.zunionstore("board", {"board": 0.5}) == MEMBERS
print(f"ZUNIONSTORE took {time.monotonic() - began:.1f} s")
client.zadd("board", {"last": 0})  # waits for any further run
assert client.zcount("board", 512, 512) == MEMBERS

# A default pipeline is a transaction. It waits for this store through its timeouts.
patient = redis.Redis(host="127.0.0.1", port=int(sys.argv[1]), socket_timeout=None)
store = threading.Thread(target=lambda: patient.zunionstore("board", ["board"] * SOURCES))
store.start()
replies = []
while store.is_alive():
    began = time.monotonic()
    replies += client.pipeline().zincrby("board", 0, "last").incr("{board}runs").execute()[1:]
print(f"the last transaction took {time.monotonic() - began:.1f} s")
assert replies == list(range(1, int(client.get("{board}runs")) + 1))
