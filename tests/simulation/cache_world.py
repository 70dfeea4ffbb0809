"""A simulated cache group with the leader n1, and blocking calls to its nodes."""

from contextlib import contextmanager

import aiohttp

from mufakat_server.services.simulation.world import mufakat_world
from tests.simulation.http_requests import ask
from tests.simulation.redis_world import SETTINGS, connect


class CacheGroup:
    def __init__(self, world):
        self.world = world

    def replica(self, node="n1"):
        return self.world.nodes[node].context.nodes["cache"]

    @property
    def store(self):
        return self.replica().machine.inner.store

    def post(self, node, path, **body):
        return self.world.run(ask(self.world.url(node) + path, body), within_s=30)

    def get(self, node, path):
        async def request():
            async with aiohttp.request("GET", self.world.url(node) + path) as response:
                return await (response.text() if path == "/metrics" else response.json())

        return self.world.run(request())

    def redis(self, node, *commands):
        """Sends each command after the reply to the previous one, and returns the replies."""

        async def send():
            client = await connect(self.world.nodes[node])
            replies = [await client(*command) for command in commands]
            client.writer.close()
            return replies

        return self.world.run(send())

    def put_all(self, keys):
        self.post("n1", "/cache/mput", items=[{"key": key, "val": 1} for key in keys])


@contextmanager
def cache_group(**settings):
    given = {f"MUFAKAT_CACHE_{name.upper()}": str(value) for name, value in settings.items()}
    with mufakat_world(seed=5, groups=("cache",), settings={**SETTINGS, **given}) as world:
        group = CacheGroup(world)
        group.post("n2", "/admin/transfer_leader", group="cache", to="n1")
        world.sleep(3)
        yield group
        assert world.failures == []
