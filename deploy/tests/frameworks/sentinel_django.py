"""django-redis through Sentinel, until it is killed. It reads from a replica if there is one.

It writes the time after each series in which every read has returned the write before it.
"""

import time

from django.conf import settings
from django.core.cache import cache
from django_redis import get_redis_connection
from redis import RedisError
from sentinels import SENTINEL_KWARGS, SENTINELS, USERINFO

READS = 10
CACHE = {
    "BACKEND": "django_redis.cache.RedisCache",
    "LOCATION": f"redis://{USERINFO}@mymaster/0",
    "OPTIONS": {
        "CLIENT_CLASS": "django_redis.client.SentinelClient",
        "CONNECTION_FACTORY": "django_redis.pool.SentinelConnectionFactory",
        "SENTINELS": SENTINELS,
        "SENTINEL_KWARGS": SENTINEL_KWARGS,
        "SOCKET_TIMEOUT": 5,
    },
}
settings.configure(CACHES={"default": CACHE})


def reads_its_write():
    value = time.time_ns()
    cache.set("value", value)
    return cache.get("value") == value


while True:
    began = int(time.time() * 1000)
    try:
        if all(reads_its_write() for _ in range(READS)):
            get_redis_connection().set("time:django-redis", began)
        else:
            print("stale read", flush=True)
    except RedisError as error:
        print(repr(error), flush=True)
    time.sleep(0.5)
