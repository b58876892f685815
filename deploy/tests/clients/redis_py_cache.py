"""redis-py's client-side cache. Argument: the plain port of a node that reports version 7.4."""

import sys
import time

import redis
from redis.cache import CacheConfig

options = {"host": "127.0.0.1", "port": int(sys.argv[1]), "socket_timeout": 15}
writer = redis.Redis(**options)
reader = redis.Redis(protocol=3, cache_config=CacheConfig(), **options)


def until(what, holds):
    deadline = time.monotonic() + 30
    while not holds():
        assert time.monotonic() < deadline, what
        time.sleep(0.01)


def reads_from_cache(value):
    gets = lambda: writer.info("commandstats")["cmdstat_get"]["calls"]
    before = gets()
    return reader.get("cached") == value and gets() == before


def check_update(value):
    writer.set("cached", value)
    until("the old value is invalidated", lambda: reader.get("cached") == value)
    until("the new value is cached", lambda: reads_from_cache(value))


check_update(b"first")
check_update(b"second")
