"""Django Channels and redis-py's pipelines, which use several keys at once: python3 redis_channels.py URL"""

import asyncio
import sys
import threading

import redis
from channels_redis.core import RedisChannelLayer

url = sys.argv[1]
ACCOUNTS = [f"account{number}" for number in range(4)]


async def send_to_a_group():
    # Each layer stands for a process, and has a key of its own. One script writes to both.
    layers = [RedisChannelLayer(hosts=[url]) for _ in range(2)]
    channels = [await layer.new_channel() for layer in layers]
    for layer, channel in zip(layers, channels):
        await layer.group_add("room", channel)
    message = {"type": "chat", "text": "hello"}
    await layers[0].group_send("room", message)
    for layer, channel in zip(layers, channels):
        assert await asyncio.wait_for(layer.receive(channel), 120) == message
        await layer.close_pools()


def transfer():
    client = redis.Redis.from_url(url, socket_timeout=120)
    for turn in range(100):
        client.pipeline().decrby(ACCOUNTS[turn % 4], 30).incrby(ACCOUNTS[(turn + 1) % 4], 30).execute()


def audit():
    client = redis.Redis.from_url(url, socket_timeout=120)
    client.mset(dict.fromkeys(ACCOUNTS, 100))
    writer = threading.Thread(target=transfer)
    writer.start()
    while writer.is_alive():
        pipeline = client.pipeline()
        for account in ACCOUNTS:
            pipeline.get(account)
        balances = pipeline.execute()
        assert sum(map(int, balances)) == 400, balances


asyncio.run(send_to_a_group())
audit()
print("ok")
