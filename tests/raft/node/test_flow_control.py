"""Tests flow control for commands: the quota of each client and the limit on large commands
(raft/requests/flow_control.py)."""

import asyncio
from functools import partial
from unittest.mock import patch

import pytest

from mufakat_server.raft.errors import NoLeader, NotDone, Overloaded, Stopping
from mufakat_server.raft.requests import flow_control
from mufakat_server.raft.requests.flow_control import (
    CONTENDED_QUOTA,
    LARGE_BYTES_MAX,
    QUOTA,
    SMALL_BYTES_MAX,
    ClientActivity,
    ClientQuota,
    LargeCommands,
    NodeQuotas,
)
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.queue.replicated.model.commands import Enqueue
from tests.helpers import eventually
from tests.raft.node.group import each_turn_until
from tests.services.queue.server import Queues, queues

#: The size of a command in bytes.
SIZE = 100


class FakeClient:
    """A client with commands that stay in progress until the test calls `come_back`."""

    def __init__(self, share: ClientQuota) -> None:
        self._share = share
        self._tasks: list[asyncio.Task[None]] = []
        self.under_way = 0
        self.done = 0
        self.refused: list[Exception] = []
        self._back = asyncio.Semaphore(0)

    async def ask(self, count: int) -> None:
        self._tasks += [asyncio.create_task(self._command()) for _ in range(count)]
        await settled()

    async def come_back(self, count: int) -> None:
        for _ in range(count):
            self._back.release()
        await settled()

    async def cancel(self, first: int, last: int) -> None:
        for task in self._tasks[first:last]:
            task.cancel()
        await settled()

    async def _command(self) -> None:
        try:
            if not self._share.try_take_slot():
                await self._share.wait_for_slot(SIZE)
        except NotDone as refused:
            self.refused.append(refused)
            return
        self.under_way += 1
        try:
            await self._back.acquire()
        finally:
            self.under_way -= 1
            self._share.leave()
        self.done += 1


async def settled() -> None:
    for _ in range(10):
        await asyncio.sleep(0)


@pytest.fixture
def here() -> NodeQuotas:
    return NodeQuotas(10_000, 1 << 20)


def asking(here: NodeQuotas) -> FakeClient:
    return FakeClient(ClientQuota(here, ClientActivity()))


async def test_busy_client_has_a_small_quota_while_a_light_client_is_active(here, monkeypatch):
    """A single request must not wait behind thousands. The quota grows again when the light client is idle."""
    busy, other = asking(here), asking(here)
    await busy.ask(2 * QUOTA)

    await other.ask(1)
    await other.come_back(1)
    await busy.come_back(QUOTA)
    assert busy.under_way == CONTENDED_QUOTA

    monkeypatch.setattr(flow_control, "ACTIVITY_SECONDS", -1.0)
    await busy.come_back(1)
    assert busy.under_way == QUOTA - 1


async def test_client_that_is_busy_in_one_group_is_not_a_light_client_in_another(here):
    """For example, a busy queue worker also renews locks on the same stream."""
    client = ClientActivity()
    queue, lock, other = FakeClient(ClientQuota(here, client)), FakeClient(ClientQuota(here, client)), asking(here)
    await queue.ask(2 * QUOTA)
    await other.ask(2 * QUOTA)

    await lock.ask(1)
    await lock.come_back(1)
    await other.come_back(QUOTA)

    assert other.under_way == QUOTA


@pytest.mark.long
async def test_busy_client_with_slow_commands_still_counts_as_busy(here, monkeypatch):
    monkeypatch.setattr(flow_control, "ACTIVITY_SECONDS", 0.001)
    one, other = asking(here), asking(here)
    await one.ask(2 * QUOTA)
    await other.ask(2 * QUOTA)
    await asyncio.sleep(0.01)

    await one.come_back(1)
    await other.come_back(1)

    assert (one.under_way, other.under_way) == (QUOTA, QUOTA)


async def test_new_command_does_not_overtake_a_command_that_was_just_woken(here):
    share = ClientQuota(here, ClientActivity())
    order: list[int] = []

    async def ask(number: int) -> None:
        if not share.try_take_slot():
            await share.wait_for_slot(SIZE)
        order.append(number)

    for _ in range(QUOTA):
        assert share.try_take_slot()
    waiting = asyncio.create_task(ask(1))
    await settled()
    # In one iteration of the event loop, a free slot goes to the first waiter and new commands arrive.
    share.leave()
    share.leave()
    later = asyncio.create_task(ask(2))
    later_still = asyncio.create_task(ask(3))
    await settled()
    share.leave()
    await asyncio.gather(waiting, later, later_still)

    assert order == [1, 2, 3]


async def test_waiting_commands_of_one_client_are_limited():
    """A client that overloads the group gets errors before the node runs out of memory."""
    busy = asking(NodeQuotas(10_000, 1_000 * SIZE))
    await busy.ask(QUOTA + 1_010)

    assert len(busy.refused) == 10
    assert all(isinstance(each, Overloaded) for each in busy.refused)

    await busy.come_back(QUOTA + 1_000)
    assert busy.done == QUOTA + 1_000


async def test_command_that_waits_too_long_is_rejected(here, monkeypatch):
    """The client must get `Overloaded` before it concludes that the node is dead."""
    monkeypatch.setattr(flow_control, "WAIT_SECONDS_MAX", -1.0)
    busy = asking(here)
    await busy.ask(QUOTA + flow_control.REJECTED_MAX + 1)

    await busy.come_back(1)

    assert busy.under_way == QUOTA
    assert [type(each) for each in busy.refused] == [Overloaded] * flow_control.REJECTED_MAX


async def test_cancelled_waiter_leaks_no_slot(here):
    """This includes a waiter that is cancelled just as it gets a slot."""
    busy = asking(here)
    await busy.ask(QUOTA + 30)

    await busy.cancel(QUOTA, QUOTA + 10)
    busy._back.release()
    busy._back.release()
    await busy.cancel(QUOTA + 10, QUOTA + 20)
    await busy.come_back(QUOTA + 30)

    assert busy.under_way == 0
    assert busy.done == QUOTA + 10


async def under_way(served: Queues, expected: int) -> int:
    """Floods a stream with commands and returns how many are proposed at once. Waits for at least `expected`."""
    socket = await served.client.ws_connect("/stream")
    before = served.node.proposed
    served.node.open.clear()
    await socket.send_json([[number, "queue.enq", {"value": number}] for number in range(1, 2 * QUOTA)])
    await eventually(lambda: served.node.proposed - before >= expected)
    await settled()
    count = served.node.proposed - before
    served.node.open.set()
    await socket.close()
    return count


@pytest.mark.long
async def test_busy_stream_leaves_capacity_for_http_clients():
    async with queues() as served:
        alone = await under_way(served, QUOTA)
        await served.ok("enq", {"value": 1})
        beside = await under_way(served, CONTENDED_QUOTA)

    assert (alone, beside) == (QUOTA, CONTENDED_QUOTA)


async def test_waiting_commands_of_a_disconnected_client_are_dropped(monkeypatch):
    """The node must not deliver messages to a disconnected client or do other work for it."""
    monkeypatch.setattr(flow_control, "QUOTA", 2)
    async with queues() as served:
        served.node.apply(encode_command(Enqueue("default", b"1")))
        socket = await served.client.ws_connect("/stream")
        served.node.open.clear()
        await socket.send_json([[number, "queue.deq", {}] for number in range(1, 101)])
        await eventually(lambda: served.node.proposed == 2)
        await socket.close()
        await eventually(lambda: not served.host.metrics.mufakat_streams.rows()[()])
        queue = served.node.machine.inner.store.queues["default"]

        served.node.open.set()
        await eventually(lambda: queue.counters.delivered == 1 and queue.ready == 1)

        # Two dequeues were already proposed. One of them got the message, so a third command requeued it.
        assert served.node.proposed == 2 + 1
        assert not served.host.sharing._count


# Large commands, with a fake log

MIB = 1 << 20


class Log:
    """A fake log behind `LargeCommands`, with the pending commands by name. The test completes each command."""

    def __init__(self, bytes_max: int = 64 * MIB) -> None:
        self.large = LargeCommands(bytes_max)
        self.under_way: dict[str, asyncio.Future[str]] = {}
        self.tasks: dict[str, asyncio.Task[str]] = {}

    async def submit(self, **sizes: int) -> None:
        for name, size in sizes.items():
            self.tasks[name] = asyncio.create_task(self.large.submit(size, partial(self._propose, name)))
        await settled()

    async def complete(self, name: str) -> list[str]:
        """Completes a command and returns the commands that are then in progress."""
        self.under_way.pop(name).set_result(name)
        await settled()
        return list(self.under_way)

    async def _propose(self, name: str) -> str:
        self.under_way[name] = asyncio.get_running_loop().create_future()
        return await self.under_way[name]


async def test_large_commands_in_progress_are_limited_in_bytes_and_start_in_order():
    log = Log()
    await log.submit(a=MIB // 2, b=MIB // 2, c=MIB // 4, d=2 * MIB, e=MIB // 4)

    assert list(log.under_way) == ["a", "b"]
    assert [await log.complete(name) for name in "bacde"] == [["a", "c"], ["c"], ["d"], ["e"], []]


async def test_large_command_that_waits_too_long_is_rejected_and_later_ones_proceed():
    log = Log()
    await log.submit(a=MIB)
    with patch.object(flow_control, "WAIT_SECONDS_MAX", 0), pytest.raises(Overloaded):
        await log.submit(b=MIB)
        await log.tasks["b"]
    await log.submit(c=MIB)

    assert await log.complete("a") == ["c"]


async def test_cancelled_large_command_still_counts_until_it_completes():
    """Otherwise clients that time out and retry would fill the log."""
    log = Log()
    await log.submit(a=MIB, b=MIB)

    log.tasks["a"].cancel()
    await settled()

    assert list(log.under_way) == ["a"]
    assert await log.complete("a") == ["b"]


async def test_waiter_that_is_cancelled_as_it_is_woken_wakes_the_next_waiter():
    log = Log()
    await log.submit(a=MIB, b=MIB, c=MIB)

    turn = log.large._waiting[0][0]
    log.under_way.pop("a").set_result("a")
    await each_turn_until(turn.done)
    log.tasks["b"].cancel()
    await settled()

    assert list(log.under_way) == ["c"]


async def test_waiting_large_commands_are_limited_in_bytes_and_all_fail_at_once_without_a_leader():
    log = Log(bytes_max=3 * MIB)
    await log.submit(a=MIB, b=MIB, c=MIB, d=MIB)
    assert [task.done() for task in log.tasks.values()] == [False, False, False, True]

    log.under_way["a"].set_exception(NoLeader("nobody leads"))
    outcomes = await asyncio.gather(*log.tasks.values(), return_exceptions=True)

    assert [type(each) for each in outcomes] == [NoLeader] * 3 + [Overloaded]


async def test_small_command_overtakes_only_large_commands_that_must_wait(leader):
    assert [1, 2] == await asyncio.gather(leader.propose(b"x" * LARGE_BYTES_MAX), leader.propose(b"x"))

    large = [asyncio.create_task(leader.propose(b"x" * LARGE_BYTES_MAX)) for _ in range(5)]
    await asyncio.sleep(0)
    await leader.propose(b"x" * SMALL_BYTES_MAX)

    assert not all(task.done() for task in large)
    assert 8 == max(await asyncio.gather(*large))


async def test_stopping_node_fails_the_waiting_large_commands(group, leader):
    group.network.isolate(leader.id)
    tasks = [asyncio.create_task(leader.propose(b"x" * LARGE_BYTES_MAX)) for _ in range(3)]
    await asyncio.sleep(0)
    await leader.stop(handover_s=0)
    _, *waited = await asyncio.gather(*tasks, return_exceptions=True)

    assert [Stopping] * 2 == [type(each) for each in waited]


async def test_a_large_command_runs_if_the_previous_one_ends_before_it_starts_to_wait():
    """Nothing would admit it later, and all further large commands would queue behind it."""
    large = LargeCommands(64 << 20)
    first = large.submit(1 << 20, lambda: asyncio.sleep(0, "first"))
    second = large.submit(1 << 20, lambda: asyncio.sleep(0, "second"))

    assert (await first, await second) == ("first", "second")
