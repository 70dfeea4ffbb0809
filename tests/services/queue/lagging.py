"""A simulated group whose follower must copy a backlog, and the means to disturb that copy."""

import asyncio
from contextlib import contextmanager
from unittest.mock import patch
from zlib import crc32

from mufakat_server.raft.payloads.reading import PayloadReader
from tests.collisions import FREE_LETTERS, with_checksum
from tests.services.queue.backlog import text

COUNT = 200


class Group:
    """Three nodes, of which `lagging` is cut off and needs a snapshot.

    Args:
        first: the payload of the first message.
        uncommitted: a payload that `lagging` appends as the leader, after it is cut off.
    """

    def __init__(self, backlog, *, first=None, uncommitted=None):
        self.backlog, self.world = backlog, backlog.world
        self.leader = self.world.leader("queue").name
        self.lagging, self.other = (name for name in self.world.nodes if name != self.leader)
        # The lagging node has these payloads in memory.
        backlog.fill(20, fields=lambda number: {"payload": first} if first and not number else {})
        if uncommitted:
            self._lose_leader(uncommitted)
        else:
            self.world.isolate(self.lagging)
        self.world.sleep(3)
        backlog.fill(COUNT - 20, at=self.leader)
        for name in (self.leader, self.other):
            backlog.replica(name).snapshotter.is_requested = True
        self.world.sleep(1)

    def _lose_leader(self, payload):
        others = (self.lagging, self.other)
        self.lagging = self.leader
        self.world.isolate(self.lagging)
        self.backlog.ask("/queue/push", {"queue": "q", "payload": payload}, at=self.lagging)
        log = self.follower.core.log
        assert payload.encode() in log.entry(log.commit_index + 1).data
        self.world.until(lambda: any(self.backlog.replica(name).leads for name in others), 10, "a new leader")
        self.leader, self.other = others if self.backlog.replica(others[0]).leads else others[::-1]

    @property
    def follower(self):
        return self.backlog.replica(self.lagging)

    def restart_follower(self):
        """The follower then has its payloads only in its log, and does not know which entries are committed."""
        node = self.world.nodes[self.lagging]
        node.kill()
        node.start()
        self.world.until(lambda: node.is_serving, 10, "the follower runs")
        assert not self.follower.applier.applied_index

    def mend_leader_last(self):
        """An attempt to copy uses only the peers that are connected when it begins."""
        hosts = [self.world.nodes[name].host for name in (self.lagging, self.other)]
        for pair in (hosts, hosts[::-1]):
            self.world.network.mend(*pair)
        self.world.until(self.follower.connected_peers, 5, "the followers are connected")
        self.world.mend()

    def begin_copy(self):
        self.world.mend()
        self.world.until(lambda: self.follower.payloads.files.file_bytes, 30, "the copy has begun")
        assert not self.follower.snapshotter.installed

    def wait_installed(self, seconds=20):
        self.world.until(lambda: self.follower.snapshotter.installed, seconds, "the snapshot is installed")

    def accepts_writes(self, at):
        return self.backlog.ask("/queue/push", {"queue": "other", "payload": 1}, at=at)["code"] == 200


@contextmanager
def delayed(method, seconds):
    original = getattr(PayloadReader, method)

    async def later(*arguments):
        await asyncio.sleep(seconds)
        return await original(*arguments)

    with patch.object(PayloadReader, method, later):
        yield


async def hang(_):
    await asyncio.Event().wait()


def twin_of(number: int) -> str:
    """Returns another payload with the length and the checksum of `text(number)`."""
    checksum = crc32(f'"{text(number)}"'.encode())
    return with_checksum("x" * (len(text(number)) - FREE_LETTERS), checksum, before=b'"', after=b'"')
