"""Checks that redis-py's client-side cache serves reads and is invalidated. Usage: HOST:PORT"""

import sys
import time

import redis
from redis.cache import CacheConfig

host, port = sys.argv[1].split(":")
writer = redis.Redis(host, int(port))
cached = redis.Redis(host, int(port), protocol=3, cache_config=CacheConfig())

writer.set("price", 1)
assert [cached.get("price") for _ in range(10)] == [b"1"] * 10
assert writer.info("commandstats")["cmdstat_get"]["calls"] == 1

writer.set("price", 2)
deadline = time.monotonic() + 30
while cached.get("price") != b"2":
    assert time.monotonic() < deadline, "the cache is stale"
    time.sleep(0.01)
