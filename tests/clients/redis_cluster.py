"""Appends to lists in many slots with redis-py in Cluster mode. Usage: URL. See redis_jobs.py for JOB_DIRECTORY.

The library sends a command again if its node dies before the reply, as it does with Redis. No other may repeat.
"""

import os
import sys
from collections import Counter
from pathlib import Path

import redis

LISTS = 32
KILLS = 1

directory = Path(os.environ["JOB_DIRECTORY"])
client = redis.RedisCluster.from_url(sys.argv[1])
count = 0
with (directory / "done").open("a", buffering=1) as done:
    while (directory / "continue").exists():
        client.rpush(f"python{count % LISTS}", count)
        print(count, file=done)
        count += 1
stored = Counter(int(element) for number in range(LISTS) for element in client.lrange(f"python{number}", 0, -1))
assert set(stored) == set(range(count))
assert stored.total() - count <= KILLS, stored.most_common(5)
print(f"{count} writes, {stored.total() - count} repeated\nok")
