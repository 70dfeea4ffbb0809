"""Runs both channel layers of channels_redis. One consumer reads its own channel, and the other reads a group."""

import asyncio
import os

from channels_redis.core import RedisChannelLayer
from channels_redis.pubsub import RedisPubSubChannelLayer
from producer import FOLLOWERS, MASTER, SENTINELS, produce
from redis import RedisError

LAYERS = {"core": RedisChannelLayer, "pubsub": RedisPubSubChannelLayer}
# The core layer blocks for 5 seconds, which is also the default socket timeout of redis-py 8.
HOSTS = [{"host": "127.0.0.1", "port": port, "socket_timeout": 15} for port in FOLLOWERS]
arrived, channels = {}, {}


async def consume(layer, name):
    while True:
        arrived[name].append((await layer.receive(channels[name]))["number"])


async def send(producers, number):
    for kind, layer in producers.items():
        await layer.send(channels[f"{kind} channel"], {"number": number})
        await layer.group_send(kind, {"number": number})


async def main():
    consumers, loop = [], asyncio.get_running_loop()
    for kind, make in LAYERS.items():
        for name, host in zip((f"{kind} channel", f"{kind} group"), HOSTS, strict=True):
            layer = make(hosts=[host])
            arrived[name], channels[name] = [], await layer.new_channel()
            consumers.append(asyncio.create_task(consume(layer, name)))
        await layer.group_add(kind, channels[f"{kind} group"])
    host = {"sentinels": SENTINELS, "master_name": MASTER} if MASTER else HOSTS[0]
    producers = {kind: make(hosts=[host]) for kind, make in LAYERS.items()}

    def send_from_thread(number):
        asyncio.run_coroutine_threadsafe(send(producers, number), loop).result()

    await asyncio.to_thread(produce, send_from_thread, lambda: arrived, RedisError)
    # A consumer sometimes ignores its cancellation, also with Redis. Then `asyncio.run` would never return.
    os._exit(0)


asyncio.run(main())
