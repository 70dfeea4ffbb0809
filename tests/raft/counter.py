"""A replicated counter. POST increments it, and GET reads it."""

import asyncio
import os

from aiohttp import web

from mufakat_server.common.settings.loading import load_settings
from mufakat_server.raft.host import Host
from mufakat_server.raft.host_settings import GroupSettings
from mufakat_server.raft.state_machine import StateMachine


class Counter(StateMachine):
    value = 0

    def apply(self, context, command):
        self.value += 1
        return self.value

    def snapshot(self):
        return iter([b"%d" % self.value])

    def restore(self, chunks):
        self.value = int(b"".join(chunks))


async def main(settings):
    async with Host(settings, {"counter": GroupSettings(lambda stored: Counter())}) as host:
        replica = host.replicas["counter"]

        async def handle(request):
            if request.method == "POST":
                return web.json_response(await replica.propose(b"increment"))
            await replica.read_index()
            return web.json_response({"value": replica.machine.value, "leader": replica.leader})

        await asyncio.get_running_loop().create_server(web.Server(handle), settings.listen_host, settings.client_port)
        await host.wait_failed()


if __name__ == "__main__":
    asyncio.run(main(load_settings(os.environ)))
