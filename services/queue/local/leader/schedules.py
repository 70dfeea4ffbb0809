"""The leader tasks that fire schedules (enqueue their messages) when the wall clock reaches their due times.

A due time is *settled* once it was fired or skipped. That progress is in the replicated state, so a new leader
continues where the old leader stopped.

A due time that is long past, for example after an outage, a shortage of space or a forward jump of the wall clock,
is *missed*. The schedule's `missed` policy decides whether it still fires. If the clock jumps back, schedules wait
until it catches up, so that nothing fires twice. After a jump back of more than `CLOCK_WRONG_MS`, they restart from
the new time.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import islice

import msgspec

from mufakat_server.common.telemetry.logs import SparseLog, get_logger
from mufakat_server.common.timers import aligned
from mufakat_server.common.yielding import in_slices
from mufakat_server.raft.errors import RaftError
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.envelope import propose
from mufakat_server.services.base.replicated.replica import Replica

from ...replica import features_of
from ...replicated.machine import QueueMachine
from ...replicated.schedules.commands import Fire, Firing
from ...replicated.schedules.state import Scheduled
from ..due_times import BadTimes, SharedTimes, newest_first, oldest_first, shown_moment
from ..sending import shortage

#: A due time that is older than this counts as missed. Elections and most restarts take only seconds.
MISSED_AFTER_MS = 60_000
#: With `missed="all"`, at most this many of the most recent missed times produce a message.
CATCH_UP_MAX = 1_000
#: Retry delay if a queue is full or this node cannot compute the due times.
RETRY_MS = 10_000
#: After the clock jumps back by more than this, a schedule restarts from now instead of waiting for the clock.
#: A restart could fire "daily at 8:00" twice. "Every 10 s" has no such fixed time, so its limit is lower.
CLOCK_WRONG_MS, CLOCK_WRONG_FOR_INTERVALS_MS = 3_600_000, 60_000
#: The wall clock counts as changed if it gains or loses more than this against the monotonic clock.
CLOCK_SET_MS = 1_000
#: Interval at which the leader reads its clocks.
POLL_S = 0.5
#: Maximum number of schedules and of messages per log entry. A full entry takes a few milliseconds to process.
FIRED_MAX, MESSAGES_MAX = 250, 500
#: Maximum number of concurrent proposals.
PROPOSALS_MAX = 4
#: `review_schedules` checks this many schedules in one batch, and pauses this long after each batch.
REVIEWED_MAX, REVIEW_PAUSE_S = 250, 0.01
#: The headers that tell a consumer the name of the schedule, and the due time in the schedule's time zone.
NAME_HEADER, DUE_HEADER = "mufakat.schedule", "mufakat.due"

log = SparseLog(get_logger("services.queue.node.firing"))


async def run_schedules(context: NodeContext, node: Replica[QueueMachine]) -> None:
    await asyncio.gather(fire_schedules(context, node), review_schedules(context, node))


class FiringPeriod:
    """Tracks how long this node has been firing schedules without an interruption or a clock change.

    A due time within that period never counts as missed, even if it fires late because the node is busy.
    """

    def __init__(self) -> None:
        self._since_ms = self._seen_ms = self._ahead_ms = 0

    def since(self, now_ms: int, clock_ms: int) -> int:
        """Returns the start of the period. Call it regularly. `now_ms` is wall time, `clock_ms` monotonic time."""
        ahead_ms = now_ms - clock_ms
        if now_ms - self._seen_ms > MISSED_AFTER_MS or abs(ahead_ms - self._ahead_ms) > CLOCK_SET_MS:
            self._since_ms = now_ms
        self._seen_ms, self._ahead_ms = now_ms, ahead_ms
        return self._since_ms


async def fire_schedules(context: NodeContext, node: Replica[QueueMachine]) -> None:
    """Fires schedules when they are due. Sleeps at most `POLL_S`, because the wall clock can jump."""
    period, times = FiringPeriod(), SharedTimes()
    while True:
        while not node.leads or context.host_state.wall_clock.is_disputed():
            period = FiringPeriod()
            await node.wait_until(lambda: node.leads)
        now_ms = context.host_state.wall_clock.now_ms()
        since_ms = period.since(now_ms, context.environment.clock_ms())
        if shortage(context, node) is not None:
            # Nothing fires while a node lacks space. That is an interruption, so the `missed` policy must apply.
            period = FiringPeriod()
        elif await _fire_due(context, node, now_ms, since_ms, times):
            continue
        next_ms = features_of(node).schedules.next_ms()
        until_s = POLL_S if next_ms is None else (next_ms - now_ms) / 1000
        # Sleep until the next due time. If that time has passed, the proposal failed, so pause before the retry.
        await asyncio.sleep(min(until_s, aligned(POLL_S)) if until_s > 0 else POLL_S)


async def _fire_due(
    context: NodeContext, node: Replica[QueueMachine], now_ms: int, since_ms: int, times: SharedTimes
) -> bool:
    """Proposes firings for the due schedules, and returns True if at least one proposal succeeded.

    Several entries are proposed concurrently, so that they wait for the disk writes together.
    """

    def is_full(queue: str) -> bool:
        return shortage(context, node, [queue]) is not None

    due = [*islice(features_of(node).schedules.due(now_ms), PROPOSALS_MAX * FIRED_MAX)]
    proposals: list[asyncio.Task[bool]] = []
    while due and len(proposals) < PROPOSALS_MAX:
        firings = tuple([each async for each in in_slices(due_firings(due, now_ms, since_ms, times, is_full))])
        headers = headers_of(due, firings)
        del due[: len(firings)]
        proposals.append(asyncio.create_task(_try_propose(node, Fire(firings, now_ms + RETRY_MS, headers))))
        # Let other tasks run between two entries.
        await asyncio.sleep(0)
    return any(await asyncio.gather(*proposals))


def headers_of(schedules: Iterable[Scheduled], firings: Iterable[Firing]) -> tuple[bytes, ...]:
    """Returns `Fire.headers`. The firings belong to the first of the schedules, in the same order."""
    return tuple(
        msgspec.json.encode({NAME_HEADER: firing.name, DUE_HEADER: shown_moment(due_ms, each.said.zone).isoformat()})
        for each, firing in zip(schedules, firings, strict=False)
        for due_ms in firing.due
    )


async def _try_propose(node: Replica[QueueMachine], command: Fire) -> bool:
    with suppress(RaftError):
        await propose(node, command)
        return True
    return False


def due_firings(
    due: Iterable[Scheduled],
    now_ms: int,
    since_ms: int,
    times: SharedTimes,
    is_full: Callable[[str], bool] = lambda _: False,
) -> Iterator[Firing]:
    """Yields one `Firing` per schedule until a log entry is full. `since_ms` is the start of the `FiringPeriod`.

    `is_full` tells whether scarce memory stops a queue. The state machine checks all other limits.
    """
    left = MESSAGES_MAX
    for schedule in islice(due, FIRED_MAX):
        if is_full(schedule.said.queue):
            yield _postponed(schedule, now_ms)
            continue
        firing = _firing_of(schedule, now_ms, since_ms, times, left)
        yield firing
        left -= len(firing.due)
        if not left:
            return


def _postponed(schedule: Scheduled, now_ms: int) -> Firing:
    return Firing(schedule.said.name, schedule.revision, (), 0, schedule.settled_ms, now_ms + RETRY_MS)


def _firing_of(schedule: Scheduled, now_ms: int, since_ms: int, times: SharedTimes, most: int) -> Firing:
    """Returns a firing with at most `most` messages. If more are due, the schedule is due again immediately."""
    spec, settled_ms = schedule.said, max(schedule.settled_ms, now_ms)
    try:
        due_times = times.of(spec)
    except BadTimes as error:
        # The node that accepted this schedule must have had a newer release or a newer time zone database.
        log.warning("schedule postponed: cannot compute its due times", schedule=spec.name, error=str(error))
        return _postponed(schedule, now_ms)
    # Due times up to `missed_ms` are missed. A busy leader's own delay must not count, so measure their age at the
    # first moment when this leader could have fired: the schedule's `next_ms`, or `since_ms` if that is later.
    missed_ms = min(now_ms, max(schedule.next_ms, since_ms)) - MISSED_AFTER_MS
    missed_max = CATCH_UP_MAX if spec.missed == "all" else 1
    missed = [*islice(newest_first(due_times, schedule.settled_ms, missed_ms), missed_max)]
    due = [*islice(oldest_first(due_times, max(schedule.settled_ms, missed_ms), now_ms), most)]
    if missed:
        log.warning("schedule missed its time", schedule=spec.name, due_ms=missed[0], made_up=spec.missed)
        due = {"none": due, "last": due or missed[:1], "all": [*reversed(missed), *due]}[spec.missed]
    if len(due) >= most:
        due = due[:most]
        settled_ms = due[-1]
    passed_ms = missed[0] if missed and not due else 0
    return Firing(spec.name, schedule.revision, tuple(due), passed_ms, settled_ms, due_times.after(settled_ms) or 0)


async def review_schedules(context: NodeContext, node: Replica[QueueMachine]) -> None:
    """Recomputes all due times after an election or a clock change. The stored times may be based on a different
    clock or time zone database."""
    known_ms: int | None = None
    while True:
        while not node.leads:
            known_ms = None
            await node.wait_until(lambda: node.leads)
        ahead_ms = context.host_state.wall_clock.now_ms() - context.environment.clock_ms()
        if known_ms is None or abs(ahead_ms - known_ms) > CLOCK_SET_MS:
            known_ms = ahead_ms
            await _review_all(context, node)
        await asyncio.sleep(aligned(POLL_S))


async def _review_all(context: NodeContext, node: Replica[QueueMachine]) -> None:
    last, times = "", SharedTimes()
    while node.leads and (some := [*islice(features_of(node).schedules.named("", last), REVIEWED_MAX)]):
        now_ms = context.host_state.wall_clock.now_ms()
        reviewed = in_slices(fix_times(schedule, now_ms, times) for schedule in some)
        wrong = tuple([each async for each in reviewed if each is not None])
        if not wrong or await _try_propose(node, Fire(wrong, now_ms + RETRY_MS)):
            last = some[-1].said.name
        await asyncio.sleep(REVIEW_PAUSE_S)


def fix_times(schedule: Scheduled, now_ms: int, times: SharedTimes) -> Firing | None:
    """Returns a firing without messages that corrects the times of a schedule, or None if they are correct."""
    wrong_ms = CLOCK_WRONG_FOR_INTERVALS_MS if schedule.said.every_ms else CLOCK_WRONG_MS
    settled_ms = now_ms if schedule.settled_ms > now_ms + wrong_ms else schedule.settled_ms
    with suppress(BadTimes):
        next_ms = 0 if schedule.is_paused else times.of(schedule.said).after(settled_ms) or 0
        if next_ms != schedule.next_ms or (schedule.is_paused and settled_ms != schedule.settled_ms):
            return Firing(schedule.said.name, schedule.revision, (), 0, settled_ms, next_ms)
    return None
