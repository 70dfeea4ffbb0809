"""Tests cache coherence with three nodes in one event loop: which writes wait for a read lease, and for how long."""

import asyncio
from typing import Any

import pytest

from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.raft.events import RESTORED_TOPIC
from mufakat_server.raft.hooks import ServiceHooks
from mufakat_server.raft.node.node import RaftNode
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.floor import FLOOR
from mufakat_server.services.base.replicated.machine import ReplicatedMachine
from mufakat_server.services.cache.local.coherence import Coherence
from mufakat_server.services.cache.local.invalidations import Invalidations, pending_of
from mufakat_server.services.cache.replicated.commands import Invalidate, Put
from mufakat_server.services.cache.replicated.machine import CacheMachine
from tests.helpers import eventually
from tests.raft.node.group import Group

LEASE_MS = 600
#: The longest time that a dead holder may delay the first write to its cache lines.
DELAY_MAX_S = (LEASE_MS + 200) / 1000
#: A write that waits for a fresh lease takes longer than this. Any other write takes less.
NO_WAIT_S = LEASE_MS / 2000


class CacheGroup(Group):
    """A group of cache nodes, with methods that call the nodes as the HTTP routes do."""

    def __init__(self) -> None:
        leases = {"lease_ms": LEASE_MS, "lease_drift_percent": 5}
        super().__init__(machine=lambda: ReplicatedMachine(CacheMachine, begins=FLOOR), core=leases)
        self._coherence: dict[str, Coherence] = {}

    def attach(self, node: RaftNode) -> ServiceHooks:
        metrics = Metrics()
        coherence = self._coherence[node.id] = Coherence(node, metrics)
        node.subscribe(RESTORED_TOPIC, lambda _: coherence.on_restored())
        withheld = Invalidations(node, metrics.cache_invalidation_wait_seconds.labels())
        return ServiceHooks(count_waiting=lambda: 0, withheld=withheld, answer=withheld.answer)

    async def put(self, id: str, key: str, value: bytes, *tags: str) -> dict[str, Any]:
        answer = await self.nodes[id].propose(encode_command(Put(key, value, id, tags=tags)))
        self._coherence[id].grant(key, answer["version"])
        return answer

    def local(self, id: str, key: str) -> bytes | None:
        """Returns the value that the node would serve from memory now, or None."""
        line = self._coherence[id].may_serve(key)
        return None if line is None else line.value

    async def ready(self) -> str:
        """Waits until every node holds a read lease, and returns the leader's id."""
        leader = await self.leader()
        await eventually(lambda: all(node.may_serve_locally() for node in self.nodes.values()))
        return leader.id

    async def followers(self) -> tuple[str, str]:
        leader = await self.ready()
        first, second = (id for id in self.ids if id != leader)
        return first, second


@pytest.fixture
async def group():
    async with CacheGroup() as group:
        yield group


async def test_isolated_holder_delays_only_the_first_write_by_at_most_one_lease(group):
    """Later writes and writes to other cache lines do not wait."""
    holder, writer = await group.followers()
    await group.put(holder, "held", b"1")
    await group.put(holder, "held too", b"1")
    await group.put(writer, "other", b"1")
    await group.ready()
    group.network.isolate(holder)

    await group.put(writer, "other", b"2")
    served_before = group.local(holder, "held")
    first_s = await group.seconds_of(group.put(writer, "held", b"2"))
    served_after = group.local(holder, "held")
    later_s = await group.seconds_of(group.put(writer, "held", b"3"))
    too_s = await group.seconds_of(group.put(writer, "held too", b"3"))

    assert served_before == b"1", "the write to another cache line must not wait for the lease"
    assert served_after is None
    assert first_s <= DELAY_MAX_S
    assert later_s < NO_WAIT_S
    assert too_s < NO_WAIT_S


async def test_leadership_is_handed_over_without_waiting_for_a_lease(group):
    """All nodes apply the new leader's no-op, so the leader need not wait for old leases to expire."""
    first, second = await group.followers()
    await asyncio.sleep(LEASE_MS / 1000)
    await group.put(second, "k", b"1")
    await group.lead(group.nodes[first])

    assert await group.seconds_of(group.put(second, "k", b"2")) < 0.5


async def test_every_node_reports_which_holders_a_write_waits_for(group):
    """Only the leader has this information. A node that cannot reach the leader reports None."""
    holder, other = await group.followers()
    leader = await group.ready()
    await group.put(holder, "k", b"old")
    await group.ready()
    group.network.isolate(holder)
    write = asyncio.create_task(group.put(leader, "k", b"new"))
    await eventually(lambda: group.nodes[leader].service.withheld.pending(["k"]) == [[holder]])

    told = {id: await pending_of(group.nodes[id], ["k", "else"]) for id in (leader, other, holder)}
    await write
    after = [await pending_of(group.nodes[id], ["k"]) for id in (leader, other)]

    assert told == {leader: [[holder], []], other: [[holder], []], holder: [None, None]}
    assert after == [[[]], [[]]]


async def test_tag_invalidation_waits_for_the_holder_of_a_just_replaced_cache_line(group):
    """The write is still pending, so the holder serves the old tagged value. That must end before the invalidation
    returns."""
    holder, writer = await group.followers()
    await group.put(holder, "k", b"old", "t")
    await group.ready()
    group.network.isolate(holder)

    write = asyncio.create_task(group.put(writer, "k", b"untagged"))
    await eventually(lambda: group.leaders[0].service.withheld.pending(["k"]) == [[holder]])
    assert group.local(holder, "k") == b"old"
    await group.nodes[writer].propose(encode_command(Invalidate("t")))

    assert group.local(holder, "k") is None
    await write
