"""Runs python-redis-lock. Three clients read and rewrite one value, so two lock owners would lose a number."""

import json
from concurrent.futures import ThreadPoolExecutor

from producer import FOLLOWERS, connect, produce
from redis import Redis, RedisError
from redis_lock import Lock, NotAcquired

# A waiting client blocks for up to `expire` seconds. The default socket timeout of redis-py 8 is shorter.
clients = {f"worker{index}": Redis("127.0.0.1", port, socket_timeout=15) for index, port in enumerate(FOLLOWERS)}
clients["producer"] = connect(socket_timeout=15)
clients["producer"].set("numbers", json.dumps({name: [] for name in clients}))


def record(name, number):
    # The expiry frees the lock if the reply to the acquisition was lost.
    with Lock(clients[name], "numbers", expire=10):
        numbers = json.loads(clients[name].get("numbers"))
        numbers[name].append(number)
        clients[name].set("numbers", json.dumps(numbers))


def send(number):
    with ThreadPoolExecutor() as threads:
        workers = [threads.submit(record, name, number) for name in ("worker0", "worker1")]
        record("producer", number)
    for worker in workers:
        assert worker.exception() is None, worker.exception()


produce(send, lambda: json.loads(clients["worker1"].get("numbers")), (RedisError, NotAcquired))
