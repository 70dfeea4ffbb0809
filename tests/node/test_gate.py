"""Which commands go into the log at once, and which wait: one client's beside others, large ones (raft/flow_control.py)."""

import asyncio
from functools import partial

import pytest

from mufakat_server.raft import flow_control as gate
from mufakat_server.raft.errors import NoLeader, NotDone, Overloaded, Stopping
from mufakat_server.raft.flow_control import (
    ALONE_MAX,
    BESIDE_MAX,
    LARGE_BYTES_MAX,
    SMALL_BYTES_MAX,
    Asker,
    LargeCommands,
    Share,
    Sharing,
)
from mufakat_server.services.queue.replicated.commands import Enqueue
from mufakat_server.services.replicated.envelope import encode_command
from tests.helpers import eventually
from tests.node.group import Group
from tests.services.queue.hosting import Queues, queues

#: Of a command, in bytes.
SIZE = 100


class Asking:
    """One client whose commands are on their way until the test lets them come back."""

    def __init__(self, share: Share) -> None:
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
            if not self._share.may_begin():
                await self._share.wait_turn(SIZE)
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
def here() -> Sharing:
    return Sharing(10_000, 1 << 20)


def asking(here: Sharing) -> Asking:
    return Asking(Share(here, Asker()))


async def test_beside_one_that_asks_little_it_has_few(here: Sharing, monkeypatch):
    """Goal: whoever asks one thing does not wait behind thousands. Once it has gone, there is room again."""
    busy, other = asking(here), asking(here)
    await busy.ask(2 * ALONE_MAX)

    await other.ask(1)
    await other.come_back(1)
    await busy.come_back(ALONE_MAX)
    assert busy.under_way == BESIDE_MAX

    monkeypatch.setattr(gate, "BESIDE_SECONDS", -1.0)
    await busy.come_back(1)
    assert busy.under_way == ALONE_MAX - 1


async def test_one_who_asks_much_of_one_group_asks_much(here: Sharing):
    """A worker's stream renews locks as well."""
    client = Asker()
    queue, lock, other = Asking(Share(here, client)), Asking(Share(here, client)), asking(here)
    await queue.ask(2 * ALONE_MAX)
    await other.ask(2 * ALONE_MAX)

    await lock.ask(1)
    await lock.come_back(1)
    await other.come_back(ALONE_MAX)

    assert other.under_way == ALONE_MAX


async def test_one_who_asks_much_does_so_however_long_its_commands_take(here: Sharing, monkeypatch):
    monkeypatch.setattr(gate, "BESIDE_SECONDS", 0.001)
    one, other = asking(here), asking(here)
    await one.ask(2 * ALONE_MAX)
    await other.ask(2 * ALONE_MAX)
    await asyncio.sleep(0.01)

    await one.come_back(1)
    await other.come_back(1)

    assert (one.under_way, other.under_way) == (ALONE_MAX, ALONE_MAX)


async def test_nobody_overtakes_one_whose_turn_has_come(here: Sharing):
    share = Share(here, Asker())
    order: list[int] = []

    async def ask(number: int) -> None:
        if not share.may_begin():
            await share.wait_turn(SIZE)
        order.append(number)

    for _ in range(ALONE_MAX):
        assert share.may_begin()
    waiting = asyncio.create_task(ask(1))
    await settled()
    # In one turn of the loop: one comes back, whose place is for the first, and another one asks.
    share.leave()
    share.leave()
    later = asyncio.create_task(ask(2))
    later_still = asyncio.create_task(ask(3))
    await settled()
    share.leave()
    await asyncio.gather(waiting, later, later_still)

    assert order == [1, 2, 3]


async def test_what_waits_of_one_client_is_bounded():
    """Goal: a client that sends more than the group can do is told so, before the node has no memory left."""
    busy = asking(Sharing(10_000, 1_000 * SIZE))
    await busy.ask(ALONE_MAX + 1_010)

    assert len(busy.refused) == 10
    assert all(isinstance(each, Overloaded) for each in busy.refused)

    await busy.come_back(ALONE_MAX + 1_000)
    assert busy.done == ALONE_MAX + 1_000


async def test_a_turn_comes_in_time_or_not_at_all(here: Sharing, monkeypatch):
    """Goal: whoever asks for more than there is hears so, before it gives the node up."""
    monkeypatch.setattr(gate, "TURN_SECONDS_MAX", -1.0)
    busy = asking(here)
    await busy.ask(ALONE_MAX + gate.REFUSED_MAX + 1)

    await busy.come_back(1)

    assert busy.under_way == ALONE_MAX
    assert [type(each) for each in busy.refused] == [Overloaded] * gate.REFUSED_MAX


async def test_whoever_gives_up_takes_nobodys_place(here: Sharing):
    """Goal: also in the moment in which its turn comes."""
    busy = asking(here)
    await busy.ask(ALONE_MAX + 30)

    await busy.cancel(ALONE_MAX, ALONE_MAX + 10)
    busy._back.release()
    busy._back.release()
    await busy.cancel(ALONE_MAX + 10, ALONE_MAX + 20)
    await busy.come_back(ALONE_MAX + 30)

    assert busy.under_way == 0
    assert busy.done == ALONE_MAX + 10


async def under_way(served: Queues, expected: int) -> int:
    """Commands of a stream that reach the log, where it asks for more than that."""
    socket = await served.client.ws_connect("/stream")
    before = served.node.proposed
    served.node.open.clear()
    await socket.send_json([[number, "queue.enq", {"value": number}] for number in range(1, 2 * ALONE_MAX)])
    await eventually(lambda: served.node.proposed - before >= expected)
    await settled()
    count = served.node.proposed - before
    served.node.open.set()
    await socket.close()
    return count


async def test_a_stream_leaves_room_in_the_log_for_who_asks_by_http():
    async with queues() as served:
        alone = await under_way(served, ALONE_MAX)
        await served.ok("enq", {"value": 1})
        beside = await under_way(served, BESIDE_MAX)

    assert (alone, beside) == (ALONE_MAX, BESIDE_MAX)


async def test_what_a_client_that_has_gone_had_in_its_line_is_not_done(monkeypatch):
    """Goal: messages are not delivered to nobody, and a node does not work for those who have left."""
    monkeypatch.setattr(gate, "ALONE_MAX", 2)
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

        # Of these two nobody knew yet what they had delivered. One had the message, which was given back.
        assert served.node.proposed == 2 + 1
        assert not served.host.sharing._count


# Large commands. Who proposes them is played by hand

MIB = 1 << 20


class Log:
    """Commands on their way, by name; each ends when the test says so."""

    def __init__(self) -> None:
        self.under_way: dict[str, asyncio.Future[str]] = {}

    async def propose(self, name: str) -> str:
        self.under_way[name] = asyncio.get_running_loop().create_future()
        try:
            return await self.under_way[name]
        finally:
            del self.under_way[name]


async def begun(large: LargeCommands, log: Log, sizes: dict[str, int]) -> dict[str, asyncio.Task[str]]:
    tasks = {
        name: asyncio.create_task(large.in_turn(size, partial(log.propose, name))) for name, size in sizes.items()
    }
    await settled()
    return tasks


async def test_few_bytes_of_large_commands_are_under_way_and_the_others_follow_in_order() -> None:
    large, log = LargeCommands(64 * MIB), Log()
    tasks = await begun(large, log, {"a": MIB // 2, "b": MIB // 2, "c": MIB // 4, "d": 2 * MIB, "e": MIB // 4})
    seen = [list(log.under_way)]
    for name in ("b", "a", "c", "d"):
        log.under_way[name].set_result(name)
        await settled()
        seen.append(list(log.under_way))

    assert [["a", "b"], ["a", "c"], ["c"], ["d"], ["e"]] == seen
    tasks["e"].cancel()


async def test_a_large_command_whose_turn_does_not_come_in_time_is_refused_and_those_behind_go_on(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    large, log = LargeCommands(64 * MIB), Log()
    await begun(large, log, {"a": MIB})
    monkeypatch.setattr(gate, "TURN_SECONDS_MAX", 0)
    late = (await begun(large, log, {"b": MIB}))["b"]
    with pytest.raises(Overloaded):
        await late
    monkeypatch.undo()
    await begun(large, log, {"c": MIB})
    log.under_way["a"].set_result("a")
    await settled()

    assert ["c"] == list(log.under_way)


async def test_a_command_that_nobody_waits_for_any_more_is_still_on_its_way() -> None:
    """Else clients that give up and ask again would fill the log."""
    large, log = LargeCommands(64 * MIB), Log()
    tasks = await begun(large, log, {"a": MIB, "b": MIB})

    tasks["a"].cancel()
    await settled()
    assert ["a"] == list(log.under_way)

    log.under_way["a"].set_result("a")
    await settled()
    assert ["b"] == list(log.under_way)


async def test_who_goes_as_the_turn_comes_hands_it_on() -> None:
    large, log = LargeCommands(64 * MIB), Log()
    tasks = await begun(large, log, {"a": MIB, "b": MIB, "c": MIB})

    turn = large._waiting[0][0]
    log.under_way["a"].set_result("a")
    while not turn.done():  # noqa: ASYNC110 - the moment itself is looked for
        await asyncio.sleep(0)
    tasks["b"].cancel()
    await settled()

    assert ["c"] == list(log.under_way)


async def test_nobody_waits_behind_others_for_a_leader_that_is_not_there() -> None:
    large, log = LargeCommands(64 * MIB), Log()
    tasks = await begun(large, log, {"a": MIB, "b": MIB, "c": MIB})

    log.under_way["a"].set_exception(NoLeader("nobody leads"))
    outcomes = await asyncio.gather(*tasks.values(), return_exceptions=True)

    assert [NoLeader] * 3 == [type(each) for each in outcomes]


async def test_what_waits_of_large_commands_is_bounded() -> None:
    large, log = LargeCommands(3 * MIB), Log()
    tasks = await begun(large, log, {"a": MIB, "b": MIB, "c": MIB, "d": MIB})

    assert [False, False, False, True] == [task.done() for task in tasks.values()]
    assert isinstance(tasks["d"].exception(), Overloaded)


async def test_a_small_command_passes_large_ones_that_wait() -> None:
    async with Group() as group:
        leader = await group.leader()
        sizes = [LARGE_BYTES_MAX] * 5
        large = [asyncio.create_task(leader.propose(b"x" * size)) for size in sizes]
        await asyncio.sleep(0)
        await leader.propose(b"x" * SMALL_BYTES_MAX)

        assert not all(task.done() for task in large)
        assert 6 == max(await asyncio.gather(*large))


async def test_a_small_command_does_not_pass_a_large_one_that_need_not_wait() -> None:
    async with Group() as group:
        leader = await group.leader()

        assert [1, 2] == await asyncio.gather(leader.propose(b"x" * LARGE_BYTES_MAX), leader.propose(b"x"))


async def test_a_node_that_stops_answers_the_large_commands_that_wait() -> None:
    async with Group() as group:
        leader = await group.leader()
        group.network.isolate(leader.id)
        tasks = [asyncio.create_task(leader.propose(b"x" * LARGE_BYTES_MAX)) for _ in range(3)]
        await asyncio.sleep(0)
        await leader.stop(handover_s=0)
        _, *waited = await asyncio.gather(*tasks, return_exceptions=True)

        assert [Stopping] * 2 == [type(each) for each in waited]
