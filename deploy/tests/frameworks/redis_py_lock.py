"""redis-py's Lock between two nodes, and its default pipeline over unrelated keys."""

import os
from concurrent.futures import ThreadPoolExecutor

from redis import Redis

first, second = (Redis.from_url(f"redis://{os.environ[n]}") for n in ("FIRST_NODE", "SECOND_NODE"))

lock = first.lock("lock:one", timeout=30)
assert lock.acquire()
assert not second.lock("lock:one").acquire(blocking=False)
assert lock.extend(30) and first.ttl("lock:one") > 30
lock.release()
assert not second.lock("lock:one").locked()


def count(client):
    for _ in range(10):
        with client.lock("lock:count", timeout=30):
            client.set("lock:total", int(client.get("lock:total") or 0) + 1)


with ThreadPoolExecutor() as pool:
    list(pool.map(count, [first, second, first]))
assert first.get("lock:total") == b"30"

replies = first.pipeline().set("pipe:a", 1).incr("pipe:b").rpush("pipe:c", "x").execute()
assert replies == [True, 1, 1]
print("ok")
