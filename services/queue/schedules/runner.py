"""The leader's part of schedules: it waits for due times by the wall clock, and says in the log which have come.

The rule: nothing that counts is remembered here. What is settled stands in the replicated schedules. So a new leader
goes on from there, and what two leaders say of one due time counts once.

Clocks differ, and people set them. Where a clock goes forward, the times between are missed ones. Where it goes back,
schedules wait until it has come so far again, so that nothing fires twice. Where it goes back further than
`CLOCK_WRONG_MS`, it was wrong before, and they go on from now.
"""

import asyncio
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice, takewhile

from mufakat_server.common.logs import SparseLog, get_logger
from mufakat_server.raft.errors import RaftError
from mufakat_server.raft.node import RaftNode
from mufakat_server.raft.yielding import in_slices
from mufakat_server.services.node.context import NodeContext
from mufakat_server.services.queue.local.consuming import store_of
from mufakat_server.services.queue.schedules.commands import Fire, Firing
from mufakat_server.services.queue.schedules.due_times import BadTimes, DueTimes, SharedTimes
from mufakat_server.services.queue.schedules.state import Scheduled
from mufakat_server.services.replicated.envelope import propose

#: A due time that is older counts as missed: an election takes seconds, and most restarts do.
MISSED_AFTER_MS = 60_000
#: Missed times that are made up for at one time, where all are to be: the last ones.
MADE_UP_MAX = 1_000
#: When to try again where a queue has no room, or this node cannot say when a schedule is due.
AGAIN_MS = 10_000
#: Where a schedule is settled so far ahead of the clock, that was done by a wrong one. Intervals know no time of day:
#: they would only be silent for so long.
CLOCK_WRONG_MS, CLOCK_WRONG_FOR_INTERVALS_MS = 3_600_000, 60_000
#: A clock that moves so far against the one of the leases was set.
CLOCK_SET_MS = 1_000
#: How often the leader looks at its clocks, and others whether they lead by now.
LOOK_S = 0.5
#: Schedules that one entry fires, and messages that it puts in: some milliseconds each.
FIRED_MAX, MESSAGES_MAX = 250, 500
#: Entries that are on their way into the log at one time.
UNDER_WAY_MAX = 4
#: Schedules that are gone over at one time, and the pause behind them.
REVIEWED_MAX, REVIEW_PAUSE_S = 250, 0.01

log = SparseLog(get_logger("services.queue.node.firing"))


async def keep_schedules(context: NodeContext, node: RaftNode) -> None:
    """Runs as long as the node does."""
    await asyncio.gather(fire_schedules(context, node), review_schedules(context, node))


class Keeping:
    """Since when this node has fired the schedules without a break. What became due since then was not missed: if it
    has no message yet, the node was busy."""

    def __init__(self) -> None:
        self._since_ms = self._seen_ms = self._ahead_ms = 0

    def since(self, now_ms: int, clock_ms: int) -> int:
        """To be called again and again by a node that leads. `now_ms` is of the wall clock, `clock_ms` of the one of
        the leases, which nobody sets."""
        ahead_ms = now_ms - clock_ms
        if now_ms - self._seen_ms > MISSED_AFTER_MS or abs(ahead_ms - self._ahead_ms) > CLOCK_SET_MS:
            self._since_ms = now_ms
        self._seen_ms, self._ahead_ms = now_ms, ahead_ms
        return self._since_ms


async def fire_schedules(context: NodeContext, node: RaftNode) -> None:
    """Wait for the next due time, and look at the clock on the way."""
    keeping, times = Keeping(), SharedTimes()
    while True:
        now_ms, next_ms = context.environment.wall_ms(), None
        if node.leads:
            since_ms = keeping.since(now_ms, context.environment.clock_ms())
            if await _fire_due(node, now_ms, since_ms, times):
                continue
            next_ms = store_of(node).schedules.next_ms()
        else:
            keeping = Keeping()
        until_s = LOOK_S if next_ms is None else (next_ms - now_ms) / 1000
        # What is due still could not be proposed just now.
        await asyncio.sleep(min(until_s, LOOK_S) if until_s > 0 else LOOK_S)


async def _fire_due(node: RaftNode, now_ms: int, since_ms: int, times: SharedTimes) -> bool:
    """Say in the log what has come, `UNDER_WAY_MAX` entries at a time: each takes as long as the disks do. Returns
    whether one of them was carried out."""
    due = [*islice(store_of(node).schedules.due(now_ms), UNDER_WAY_MAX * FIRED_MAX)]
    under_way: list[asyncio.Task[bool]] = []
    while due and len(under_way) < UNDER_WAY_MAX:
        firings = tuple([each async for each in in_slices(what_has_come(due, now_ms, since_ms, times))])
        del due[: len(firings)]
        under_way.append(asyncio.create_task(_is_done(node, Fire(firings, now_ms + AGAIN_MS))))
        # Others run between two entries.
        await asyncio.sleep(0)
    return any(await asyncio.gather(*under_way))


async def _is_done(node: RaftNode, command: Fire) -> bool:
    with suppress(RaftError):
        await propose(node, command)
        return True
    return False


def what_has_come(
    due: Iterable[Scheduled], now_ms: int, since_ms: int, times: SharedTimes
) -> Iterator[Firing]:
    """What one entry says of the first of these schedules. `since_ms`: see `Keeping`."""
    left = MESSAGES_MAX
    for schedule in islice(due, FIRED_MAX):
        firing = _firing_of(schedule, now_ms, since_ms, times, left)
        yield firing
        left -= len(firing.due)
        if not left:
            return


def _firing_of(schedule: Scheduled, now_ms: int, since_ms: int, times: SharedTimes, most: int) -> Firing:
    """At most so many messages. If more are due, the schedule is due again at once."""
    said, settled_ms = schedule.said, max(schedule.settled_ms, now_ms)
    try:
        due_times = times.of(said)
    except BadTimes as error:
        # Whoever took it knew more: a newer release, or newer time zones.
        log.warning("schedule waits: this node cannot say when it is due", schedule=said.name, error=str(error))
        return Firing(said.name, schedule.revision, (), 0, schedule.settled_ms, now_ms + AGAIN_MS)
    # Counted from when this node would have looked at the schedule if it had had nothing else to do.
    missed_ms = min(now_ms, max(schedule.next_ms, since_ms)) - MISSED_AFTER_MS
    missed = _missed(schedule, due_times, missed_ms)
    due = [*islice(_following(due_times, max(schedule.settled_ms, missed_ms), now_ms), most)]
    if missed:
        log.warning("schedule missed its time", schedule=said.name, due_ms=missed[0], made_up=said.missed)
        due = {"none": due, "last": due or missed[:1], "all": [*reversed(missed), *due]}[said.missed]
    if len(due) >= most:
        due = due[:most]
        settled_ms = due[-1]
    passed_ms = missed[0] if missed and not due else 0
    return Firing(
        said.name, schedule.revision, tuple(due), passed_ms, settled_ms, due_times.after(settled_ms) or 0
    )


def _missed(schedule: Scheduled, times: DueTimes, until_ms: int) -> list[int]:
    """The last due times up to `until_ms` that are not settled, as many as may be made up for, the last of them
    first."""
    first = times.after(schedule.settled_ms)
    if first is None or first > until_ms:
        return []
    missed = takewhile(schedule.settled_ms.__lt__, times.back_from(until_ms))
    return [*islice(missed, MADE_UP_MAX if schedule.said.missed == "all" else 1)]


def _following(times: DueTimes, after_ms: int, until_ms: int) -> Iterator[int]:
    """The due times between these, the first of them first."""
    due_ms = times.after(after_ms)
    while due_ms is not None and due_ms <= until_ms:
        yield due_ms
        due_ms = times.after(due_ms)


async def review_schedules(context: NodeContext, node: RaftNode) -> None:
    """Once this node leads, and when its clock was set, work out anew when schedules are next. Whoever did that
    before may have had another clock, or other rules for a zone."""
    known_ms: int | None = None
    while True:
        ahead_ms = context.environment.wall_ms() - context.environment.clock_ms()
        if not node.leads:
            known_ms = None
        elif known_ms is None or abs(ahead_ms - known_ms) > CLOCK_SET_MS:
            known_ms = ahead_ms
            await _review_all(context, node)
        await asyncio.sleep(LOOK_S)


async def _review_all(context: NodeContext, node: RaftNode) -> None:
    last, times = "", SharedTimes()
    while node.leads and (some := [*islice(store_of(node).schedules.named("", last), REVIEWED_MAX)]):
        now_ms = context.environment.wall_ms()
        reviewed = in_slices(put_right(schedule, now_ms, times) for schedule in some)
        wrong = tuple([each async for each in reviewed if each is not None])
        if not wrong or await _is_done(node, Fire(wrong, now_ms + AGAIN_MS)):
            last = some[-1].said.name
        await asyncio.sleep(REVIEW_PAUSE_S)


def put_right(schedule: Scheduled, now_ms: int, times: SharedTimes) -> Firing | None:
    """None: it is right."""
    wrong_ms = CLOCK_WRONG_FOR_INTERVALS_MS if schedule.said.every_ms else CLOCK_WRONG_MS
    settled_ms = now_ms if schedule.settled_ms > now_ms + wrong_ms else schedule.settled_ms
    with suppress(BadTimes):
        next_ms = times.of(schedule.said).after(settled_ms) or 0
        if next_ms != schedule.next_ms:
            return Firing(schedule.said.name, schedule.revision, (), 0, settled_ms, next_ms)
    return None
