"""django-redis as the cache of Django, in database 1 as its manual shows."""

import os

from django.conf import settings
from django.core.cache import cache
from redis import Redis

URL = f"redis://{os.environ['FIRST_NODE']}"
settings.configure(
    CACHES={"default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": f"{URL}/1"}}
)

cache.set_many({"user:1": {"name": "a"}, "user:2": {"name": "b"}, "hits": 1}, timeout=300)
assert cache.get_many(["user:1", "hits", "none"]) == {"user:1": {"name": "a"}, "hits": 1}
assert cache.incr("hits", 41) == 42
assert 0 < cache.ttl("hits") <= 300
with cache.lock("report", timeout=30):
    assert not cache.lock("report").acquire(blocking=False)
assert cache.delete_pattern("user:*") == 2

database_0 = Redis.from_url(URL)
database_0.set("django:other", "kept")
cache.clear()
assert cache.get("hits") is None
assert database_0.get("django:other") == b"kept"
print("ok")
