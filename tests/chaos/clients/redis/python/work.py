"""The workload of ../../redis_clients.py, using redis-py."""

import os
import sys
import threading
import time

from redis import RedisError
from redis_client import connect

name, *addresses = sys.argv[1:]
client = connect([(host, int(port)) for host, port in (each.split(":") for each in addresses)], os.getenv("TOKEN"))


def work(worker):
    while True:
        try:
            line = f"ok {worker} {client.incr(f'{name}:{worker}')}"
        except RedisError as error:
            line = f"error {worker} {error!r}"
        os.write(1, f"{line}\n".encode())
        time.sleep(0.01)  # Limits the load, because all clients share the processors with the nodes.


for number in range(3):
    threading.Thread(target=work, args=(number,)).start()
