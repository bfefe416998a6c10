"""Writes and reads with redis-py's default options until it is killed. Usage: sentinel|cluster HOST:PORT..."""

import itertools
import sys
import time

import redis
from redis.cluster import ClusterNode

mode = sys.argv[1]
addresses = [(host, int(port)) for host, port in (address.split(":") for address in sys.argv[2:])]
keys = [f"python-{mode}-{number}" for number in range(12)]

if mode == "sentinel":
    sentinel = redis.Sentinel(addresses)
    client = sentinel.master_for("mymaster")
    assert sentinel.slave_for("mymaster").ping()
else:
    client = redis.RedisCluster(startup_nodes=[ClusterNode(*address) for address in addresses])
    primaries = len(client.get_primaries())
    assert len({client.get_node_from_key(key).name for key in keys}) == len(client.cluster_shards()) == primaries
    assert len(client.cluster_nodes()) == len(addresses)
    client.function_load("#!lua name=shop\nredis.register_function('one', function() return 1 end)")
    client.function_delete("shop")
    assert client.publish("channel", "message") == client.spublish("channel", "message") == 0
    assert not client.xread({"stream": 0})
    for key in [*keys, "", "{}a", "a{b}{c}", "{{a}}", "}a{", "ключ"]:
        assert client.cluster_keyslot(key) == client.keyslot(key), key

for value in itertools.count():
    try:
        for key in keys:
            client.set(key, value)
            assert int(client.get(key)) == value
        print("ok", flush=True)
    except redis.RedisError as error:
        # A command that is in flight during the kill may fail.
        print(type(error).__name__, error, flush=True)
    time.sleep(0.05)
