"""A simulated cluster whose queue keeps its payloads on disk."""

from contextlib import closing, contextmanager
from pathlib import Path
from unittest.mock import patch

import aiohttp

from mufakat_server.raft.payload_refs import PayloadRef
from mufakat_server.raft.payloads import keeper
from mufakat_server.raft.storage import payloads
from mufakat_server.services.simulation.world import mufakat_world

SETTINGS = {"MUFAKAT_SNAPSHOT_BYTES": "50000", "MUFAKAT_LOG_RETAINED_BYTES_MAX": "0"}
FILE_BYTES = 20_000


def text(number):
    return f"<{number:06}>" * 125


class Backlog:
    def __init__(self, world):
        self.world = world
        self.sent = 0

    def ask(self, path, body=None, *, at="n1", key=None, headers=None):
        async def request():
            async with aiohttp.ClientSession(headers=headers if key is None else {"Idempotency-Key": key}) as session:
                method = "GET" if body is None else "POST"
                response = await session.request(method, self.world.url(at) + path, json=body)
                if response.content_type != "application/json":
                    return await response.read()
                return {"code": response.status, **await response.json()}

        return self.world.run(request())

    def fill(self, count, at="n1", fields=lambda number: {}):
        for first in range(self.sent, self.sent + count, 20):
            messages = [{"payload": text(each), **fields(each)} for each in range(first, first + 20)]
            assert self.ask("/queue/enq_batch", {"queue": "q", "messages": messages}, at=at)["code"] == 200
        self.sent += count
        self.world.sleep(1)

    def drain(self, at="n1"):
        received = []
        while messages := self.ask("/queue/deq", {"queue": "q", "max": 50}, at=at)["messages"]:
            received += [each["payload"] for each in messages]
            acks = [{"msg_id": each["msg_id"], "receipt": each["receipt"]} for each in messages]
            assert self.ask("/queue/ack_batch", {"messages": acks}, at=at)["code"] == 200
        return received

    def replica(self, name):
        return self.world.nodes[name].context.nodes["queue"]

    def on_disk(self, name):
        messages = self.replica(name).machine.inner.store.messages
        return [key for key, message in messages.items() if type(message.payload) is PayloadRef]

    def files(self, name):
        """Returns the file system of a running node, and the paths of its payload files."""
        context = self.world.nodes[name].context
        files, directory = context.environment.files, Path(context.settings.data_dir) / "queue"
        return files, [directory / each for each in files.names(directory) if each.endswith(".payloads")]

    def damage(self, name, message_id):
        ref = self.replica(name).machine.payloads.get(message_id)
        path = self.replica(name).payloads.files.find(message_id, ref)[0].path
        with closing(self.files(name)[0].open(path)) as file:
            file.write(file.read(0, file.size()).index(text(message_id - 1).encode()), b"?")
            file.sync()

    def hashes(self):
        self.world.sleep(1)
        return {self.ask("/admin/hash?group=queue", at=name)["hash"] for name in self.world.nodes}

    def follower(self):
        return next(name for name in reversed(self.world.nodes) if name != self.world.leader("queue").name)


@contextmanager
def backlog_of(count, nodes=3, **settings):
    with (
        patch.object(payloads, "FILE_BYTES", FILE_BYTES),
        patch.object(payloads, "SMALL_FILE_BYTES", FILE_BYTES // 16),
        patch.object(keeper, "UNUSED_BYTES_MIN", 5_000),
        mufakat_world(seed=1, nodes=nodes, groups=("queue",), settings=SETTINGS | settings) as world,
    ):
        world.until_all_serve()
        backlog = Backlog(world)
        world.until(lambda: all(backlog.replica(name).machine.payloads for name in world.nodes), 30, "log version 14")
        backlog.fill(count)
        yield backlog
        assert world.failures == []
