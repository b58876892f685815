"""One region's contender for a redis-py Lock, until it is killed.

The holder also locks the ledger's file, so the kernel detects a second holder.
"""

import fcntl
import os
import random
import time

from ledger import LEDGER, new_job, record
from redis import Redis, RedisError

# An acquisition or a release whose outcome is unknown can leave the lock taken for this long.
LEASE_SECONDS = 10
HOLD_SECONDS = 0.2

host, port = os.environ["FIRST_NODE"].split(":")
client = Redis(host=host, port=int(port))


def take_turn():
    job, began = new_job("shared"), time.monotonic()
    lock = client.lock("lock", timeout=LEASE_SECONDS)
    if not lock.acquire(blocking=False):
        return
    # A reply that was delayed by a failover may have used up the lease.
    if time.monotonic() - began < LEASE_SECONDS / 2:
        with open(LEDGER) as file:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                record("overlapped", job)
            time.sleep(HOLD_SECONDS)
        record("ran", job)
    lock.release()


while True:
    try:
        take_turn()
        # A turn is shorter than a failover. These locks are held throughout.
        name = new_job("kept")
        if client.lock(f"lock:{name}").acquire(blocking=False):
            record("added", name)
    except RedisError as error:
        print(repr(error), flush=True)
    time.sleep(random.uniform(0, 2 * HOLD_SECONDS))
