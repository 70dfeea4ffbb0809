"""The cases for the queue commands and rules that the log versions 19 to 22 added; see `versions_19_to_22`."""

from collections.abc import Callable, Iterator
from typing import Any

from tests.released.data.logs.queue import listed, mark_of, settings_version
from tests.released.data.logs.workload import RISE, SNAPSHOT, WALL_MS, Case, Request, Step, features_of, request

DAY_MS = 86_400_000
#: The stored value of an unset `dead_ttl`.
DEAD_TTL_MS = 14 * DAY_MS
READY, DELAYED, IN_FLIGHT, DEAD = range(4)


def _limit(name: str, value: int | None) -> Request:
    return request("set_limits", limits=[(name, value)])


def _config(queue: str, **settings: Any) -> Request:
    return request("config", queue=queue, **settings)


def _send(queue: str, group: str = "", **fields: Any) -> Request:
    return request("enq", queue=queue, payload=b"1", group=group, **fields)


def _fill(queue: str, groups: str | list[str], size: int = 1) -> Request:
    """Sends a message to each of these message groups."""
    more = [(group, "", False, b"") for group in groups]
    return request("enq_batch", messages=[(queue, b"1" * size, 0, 0, 0)] * len(more), more=more)


def _take(queue: str, count: int = 10, visibility_ms: int = DAY_MS) -> Request:
    return request("deq", queue=queue, max=count, visibility_ms=visibility_ms)


def _sweep(op: str, *fields: Any, as_of: tuple[int, ...] = ()) -> Request:
    return request("start_sweep", op=op, fields=fields, as_of=as_of)


def _move(queue: str, to: str = "moved", **fields: Any) -> Request:
    return request("move", queue=queue, to=to, per_second=0, began_ms=WALL_MS, **fields)


def _schedule(name: str, **fields: Any) -> Request:
    message = {"queue": name, "payload": b"1", "priority": 0, "delay_ms": 0, "ttl_ms": 0}
    times = {"cron": "", "zone": "", "every_ms": DAY_MS, "since_ms": WALL_MS, "next_ms": WALL_MS + DAY_MS}
    return request("schedule", name=name, missed="last", **message, **times, **fields)


def _around(name: str, steps: Callable[[str], Iterator[Step]]) -> Case:
    """Runs the same steps on both sides of the rise, each time with a queue of their own."""
    yield from steps(f"{name} before")
    yield RISE
    yield from steps(f"{name} after")


def _after(steps: Iterator[Step]) -> Case:
    yield RISE
    yield from steps


class QueueCases:
    """Some commands need ids, marks or versions from the state."""

    def __init__(self, machine: Any) -> None:
        self._machine = machine

    def by_version(self) -> dict[int, list[Case]]:
        return {
            19: [
                self._kept_dead_letters(),
                _around("failing", self._too_many_dead_letters),
                _around("reserve", self._half_reserve),
                self._backoff(),
            ],
            21: [
                self._unordered_groups(),
                self._buckets(),
                self._waiting_groups(),
                _around("cancelled", self._cancelled_extend),
                _around("marked", self._dead_marks),
                _after(self._until_started()),
                _after(self._one_group()),
            ],
            22: [
                self._walks(),
                self._marks(),
                _around("facts", self._delivery_facts),
                _after(self._snoozes()),
                _after(self._selective_moves()),
                _after(self._cancels()),
                _after(self._versions()),
            ],
        }

    @property
    def _store(self) -> Any:
        return self._machine.inner.store

    def _running(self, queue: str) -> list[int]:
        return sorted(self._store.queues[queue].running)

    def _end(self, op: str, queue: str, **fields: Any) -> Iterator[Step]:
        """Ends each delivery of the queue with this command."""
        yield from (request(op, msg_id=each, **fields) for each in self._running(queue))

    def _fail(self, queue: str, count: int = 10) -> Iterator[Step]:
        yield _take(queue, count)
        yield from self._end("reject", queue)

    def _move_on(self, queue: str, count: int = 100, *, times: int = 1) -> Iterator[Step]:
        for _ in range(times):
            move = next(iter(features_of(self._machine).moves.of(queue)))
            yield request("move_on", steps=[(move.id, move.moved, count)])

    # Version 19

    def _kept_dead_letters(self) -> Case:
        """A limit that had its default before the rise is unset. After the rise, that value is a choice."""
        defaults = {"dead_ttl_ms": DEAD_TTL_MS, "max_dead": 100_000, "max_dead_bytes": 64 << 20}
        yield from (_config("old default", **defaults), _config("own", dead_ttl_ms=DEAD_TTL_MS + 1, max_dead=2))
        yield _limit("dead_bytes_max", 128 << 20)
        for _ in range(2):
            for queue in ("unset", "old default", "own"):
                yield _fill(queue, "abc")
                yield from self._fail(queue)
            yield DEAD_TTL_MS - DAY_MS
        yield RISE
        yield from (_config("chosen", **defaults), _config("undone", **defaults, max_bytes=5_000), SNAPSHOT)
        yield _config("undone", unset=["max_bytes", *defaults])
        for queue in ("chosen", "undone"):
            yield _send(queue)
            yield from self._fail(queue)
        yield from (DEAD_TTL_MS - 1, 1, _config("unset", max_dead=2), 0, _config("unset", unset=["max_dead"]))
        yield from (_limit("dead_bytes_max", 1_000), 0, 0, 0, _limit("dead_bytes_max", None))

    def _too_many_dead_letters(self, queue: str) -> Iterator[Step]:
        """Above `max_bytes` or half of a limit, dead letters stop the sends. Before, that half drops them."""
        yield _config(queue, max_bytes=2_500)
        for _ in range(2):
            yield _fill(queue, "ab", 400)
            yield from self._fail(queue)
        yield from (_send(queue), _send(f"{queue} source"), _move(f"{queue} source", queue))
        yield from self._move_on(f"{queue} source")
        yield from (_sweep("redrive", queue), _sweep("delete", queue))
        for failed in ("", f"{queue} failed"):
            yield from (_config(queue, max_deliveries=1, dead_letter_queue=failed), _limit("bytes_max", 300_000))
            for _ in range(4):
                yield from (_fill(queue, [""] * 100, 400), _take(queue, 100, 1), 1)
            yield from (_send(queue), _send(f"{queue} healthy"), _limit("bytes_max", None), _send(queue))
            yield _sweep("delete", queue)
        yield _sweep("delete", f"{queue} failed")

    def _half_reserve(self, queue: str) -> Iterator[Step]:
        """The data exceeds a limit by more than half of the reserve. Only a healthy queue still gets room."""
        yield _fill(queue, "ab", 400)
        yield from self._fail(queue)
        yield from (_fill("filler", [""] * 5, 900_000), _limit("disk_bytes_max", 64_000))
        yield from (
            _send(queue),
            _send(f"{queue} healthy"),
            _limit("disk_bytes_max", None),
            _sweep("delete", "filler"),
        )

    def _backoff(self) -> Case:
        """A `retry_ms` of 0 turns the default backoff off only if it is set after the rise."""
        yield from (_config("backoff", max_deliveries=0, retry_ms=0), _send("backoff"))
        yield from self._retries(2)
        yield RISE
        yield from self._retries(10, 300_000)
        for settings in (
            {"retry_ms_max": 3_600_000},
            {"retry_ms_max": 1_500},
            {"retry_ms": 0},
            {"retry_ms": 300, "unset": ["retry_ms_max"]},
            {"unset": ["retry_ms"]},
        ):
            yield _config("backoff", **settings)
            yield from self._retries(1, 3_600_000)
        for fields in ({}, {"backs_off": True, "unseen": True}, {"backs_off": True, "delay_ms": 5}):
            yield _take("backoff")
            yield from self._end("nack", "backoff", **fields)
        yield from (_send("first retry"), request("deq", queue="first retry"))
        yield from self._end("nack", "first retry", backs_off=True)

    def _retries(self, count: int, pause_ms: int = 0) -> Iterator[Step]:
        for _ in range(count):
            yield _take("backoff")
            yield from self._end("nack", "backoff", backs_off=True)
            yield pause_ms

    # Version 21

    def _unordered_groups(self) -> Case:
        """Two retries fill a group until the rise. Then they take no place, and the highest priority goes first."""
        yield from self._backlog("unordered before")
        yield RISE
        yield from (0, _take("unordered before"))
        yield from self._backlog("unordered after")
        yield from (_config("unordered after", group_concurrency=1), _take("unordered after"))

    def _backlog(self, queue: str) -> Iterator[Step]:
        yield from (_config(queue, group_concurrency=2), _fill(queue, "aaaaabb"), _send(queue, "a", priority=9))
        yield _take(queue, 1)
        yield from self._end("nack", queue)
        yield _take(queue, 3)
        yield from self._end("nack", queue, delay_ms=DAY_MS)
        yield from (_send(queue, "a", priority=5), _take(queue))

    def _buckets(self) -> Case:
        """The buckets of groups fill their queue. They end with their rate, even if that ended before the rise."""
        yield from self._served_groups("buckets before")
        yield RISE
        yield from (0, _send("buckets before"))
        yield from self._served_groups("buckets after")

    def _served_groups(self, queue: str) -> Iterator[Step]:
        yield _config(queue, max_bytes=2_000, group_per_second=0.000_01)
        for group in "abcdefgh":
            yield from (_send(queue, group), request("pop", queue=queue))
        yield from (request("config_group", queue=queue, group="a", per_second=0.0), _send(queue))
        yield from (_config(queue, group_per_second=0.0), 0, _send(queue))

    def _waiting_groups(self) -> Case:
        """The oldest waiting group has a job in flight. A move that began before the rise misses the paused ones."""
        yield from self._move_of_paused_groups("waiting before")
        yield RISE
        yield from self._move_on("waiting before")
        yield from self._move_of_paused_groups("waiting after")
        for queue in ("waiting before", "waiting after"):
            yield from self._end("ack", queue)
            yield from self._move_on(queue)

    def _move_of_paused_groups(self, queue: str) -> Iterator[Step]:
        yield from (request("config_group", queue=queue, group=group, paused=True) for group in "bc")
        yield from (_fill(queue, "aabcbc"), _take(queue), _move(queue), SNAPSHOT)
        yield from self._move_on(queue, 3, times=2)

    def _cancelled_extend(self, queue: str) -> Iterator[Step]:
        """A cancelled job keeps its place for as long as its consumer extends it."""
        yield from (_fill(queue, "aa"), _take(queue, 1, 500))
        yield request("cancel", msg_ids=self._running(queue))
        yield from self._end("extend", queue, visibility_ms=900)
        yield from (500, _take(queue), 400, _take(queue))

    def _dead_marks(self, queue: str) -> Iterator[Step]:
        """A prefix skips the dead letters in a former `dead_letter_queue`, also after they have failed there."""
        failed = f"{queue}:failed"
        from_prefix = request("deq_set", key=f"{queue}:", max=10, visibility_ms=DAY_MS, several=True)
        yield from (_config(queue, dead_letter_queue=failed), _send(failed, "a"), _fill(queue, ["a", "", ""]))
        yield from self._fail(queue)
        yield from (from_prefix, _config(queue, dead_letter_queue=""), _send(failed), from_prefix)
        yield from (1, request("deq_set", **listed(failed), max=2, visibility_ms=DAY_MS))
        yield from self._end("nack", failed, reason="again")
        yield from (_sweep("delete", queue), SNAPSHOT, from_prefix, _move(failed, f"{queue}:moved"))
        yield from self._move_on(failed)
        yield from_prefix

    def _until_started(self) -> Iterator[Step]:
        """The id is free while its message is in flight. A dead letter keeps that mode in a redrive and a move."""
        send = _send("started", dedup_id="x", until_done=True, until_started=True)
        batch = {
            "messages": [("started", b"1", 0, 0, 0)] * 2,
            "more": [("", "x", True, b""), ("", "y", True, b"")],
            "until_started": (True, False),
        }
        yield from (send, send, _take("started"), SNAPSHOT, send, send)
        yield from self._end("nack", "started")
        for _ in range(2):
            yield from (_take("started"), request("enq_batch", **batch))
        yield from (_take("started"), request("ack_then", msg_id=self._running("started")[0], receipt=None, **batch))
        yield from self._fail("started")
        yield from (_sweep("redrive", "started"), send, _config("started", dead_letter_queue="started failed"))
        yield from self._fail("started")
        yield _move("started failed", "")
        yield from self._move_on("started failed")
        yield from (send, _take("started"), send, _schedule("runs", dedup_id="x", until_started=True))
        for day in range(1, 5):
            now_ms, revision = WALL_MS + day * DAY_MS, features_of(self._machine).schedules.get("runs").revision
            firing = ("runs", revision, (now_ms,), 0, now_ms, now_ms + DAY_MS)
            yield from (request("fire", firings=[firing], again_ms=now_ms + 1_000), _take("runs") if day == 2 else 0)

    def _one_group(self) -> Iterator[Step]:
        """A redrive, a purge and a move affect only their group. The large purge needs two entries."""
        yield from (_config("some", group_concurrency=0), _fill("some", "abc" * 3))
        yield from self._fail("some", 6)
        yield from (request("redrive", queue="some", group="a"), _sweep("redrive", "some", 0, (), 0, "b"))
        yield from (request("purge", queue="some", states=[DEAD], group="c"), _move("some", group="a"))
        yield from (_send("some", "a"), SNAPSHOT)
        yield from self._move_on("some", 2, times=2)
        yield from (_fill("some", "b" * 1_010), _sweep("purge", "some", (READY, DELAYED, DEAD), 0, 0, "b"))
        yield from (_send("some", "b"), SNAPSHOT)
        yield from self._continue_sweeps()
        yield _take("some")

    def _continue_sweeps(self) -> list[Request]:
        return [request("continue_sweep", sweep_id=each) for each in features_of(self._machine).sweeps.running]

    # Version 22

    def _walks(self) -> Case:
        """Newer messages get ahead of those in the scope. A move that began before the rise still takes them."""
        yield from self._overtaken_move("walk before")
        yield RISE
        yield from self._overtaken_move("walk after")
        for queue in ("walk before", "walk after"):
            yield from self._move_on(queue, 2, times=4)

    def _overtaken_move(self, queue: str) -> Iterator[Step]:
        yield from (_fill(queue, ["a", "a", "a", "", ""]), 1, _move(queue), 1, _fill(queue, "bc"))
        yield from self._move_on(queue, 3)
        yield from (_take(queue, 2), SNAPSHOT)
        yield from self._end("nack", queue)
        yield from self._move_on(queue, 1)

    def _marks(self) -> Case:
        """A sweep spares the messages that have arrived or changed their state since its mark."""
        yield from (_fill("seen", [""] * 6), _send("seen", delay_ms=DAY_MS))
        yield from self._fail("seen", 2)
        yield RISE
        mark = mark_of(self._store)
        yield from self._fail("seen", 1)
        yield _take("seen", 1)
        yield from self._end("nack", "seen")
        yield from (_send("seen"), SNAPSHOT, _sweep("delete", "seen", as_of=mark))
        yield from (_sweep("purge", "seen", (DEAD,), as_of=each) for each in ((0, 1, 0), (1 << 40, 1, 0)))
        yield from (_sweep("redrive", "seen", as_of=mark), _sweep("purge", "seen", (READY, DELAYED), as_of=mark))
        yield from (_take("seen", 1), _sweep("purge", "seen", (IN_FLIGHT,), as_of=mark))
        yield _sweep("delete", "seen", True, as_of=mark_of(self._store))
        # A dead letter arrives with an old id. The sweep keeps its mark until its second entry.
        yield from (_config("late", dead_letter_queue="large"), _fill("large", [""] * 1_010), _send("late"))
        mark = mark_of(self._store)
        yield from self._fail("late")
        yield from (_sweep("delete", "large", as_of=mark), _sweep("purge", "large", (READY,), as_of=mark), SNAPSHOT)
        yield from self._continue_sweeps()
        yield _take("large")

    def _delivery_facts(self, queue: str) -> Iterator[Step]:
        yield from (_config(queue, max_deliveries=2), _fill(queue, ["a", ""]), 250, _take(queue, 2, 500), 500)
        yield from (*[_take(queue)._replace(key=queue)] * 2, 250, _take(queue)._replace(key=queue))
        yield from (_send(queue, "b"), request("pop", queue=queue))

    def _snoozes(self) -> Iterator[Step]:
        """A snooze uses no attempt. The message goes behind the others, unless its group is ordered."""
        for queue, group, concurrency in (("snoozed", "", 1), ("ordered", "a", 1), ("unordered", "a", 2)):
            yield from (_config(queue, max_deliveries=1, group_concurrency=concurrency), _fill(queue, [group] * 3))
            for fields in ({}, {"delay_ms": 500, "reason": "later"}):
                yield _take(queue, 1)
                yield from self._end("nack", queue, snooze=True, **fields)
                yield 1
            yield from (SNAPSHOT, 499)
            yield from self._fail(queue)
        for hold in ("group", "queue"):
            queue = f"held {hold}"
            yield from (_config(queue, group_concurrency=2), _send(queue, "a", priority=9))
            yield from (_send(queue, "a", priority=5), _send(queue, "b", priority=3), _take(queue, 1))
            yield from self._end("nack", queue, snooze=True, hold=hold, delay_ms=500)
            yield from (500, _take(queue))
            yield from self._end("nack", queue)
        yield from (_send("ended", ttl_ms=100), _send("ended"), _take("ended"), 100)
        yield request("cancel", msg_ids=self._running("ended")[1:])
        yield from self._end("nack", "ended", snooze=True)

    def _selective_moves(self) -> Iterator[Step]:
        """A move takes only the dead letters of one source, or only the messages of a mark."""
        for queue in ("left", "right", "left"):
            yield from (_config(queue, dead_letter_queue="both"), _fill(queue, ["", queue]))
            yield from self._fail(queue)
        yield from (_move("both", "", source="nobody"), _move("both", "", source="left"))
        yield from self._move_on("both", 1)
        yield SNAPSHOT
        yield from self._move_on("both", 2, times=3)
        mark = mark_of(self._store)
        yield from self._fail("left", 1)
        yield from (_send("both", priority=9), _move("both", as_of=(0, 1, 0)), _move("both", as_of=mark), SNAPSHOT)
        yield from self._move_on("both", times=2)

    def _cancels(self) -> Iterator[Step]:
        """The ids are those of a dead letter, a message in flight, a ready message, and one of another queue."""
        first = self._store.next_id
        yield from (_fill("mine", "abc"), _send("theirs"))
        yield from self._fail("mine", 1)
        yield _take("mine", 1)
        yield from (request("cancel", msg_ids=[*range(first, first + 4)], queue=each) for each in ("mine", ""))

    def _versions(self) -> Iterator[Step]:
        """The log has the hashes, so later code must compute the same ones. A change outdates a hash."""
        for settings in ({"max_deliveries": 7}, {"retry_ms": 0, "labels": [("a", "1")]}, {"per_second": 2.5}, {}):
            version = settings_version(self._store, "guarded")
            yield from [_config("guarded", **settings, if_version=version)] * 2
        for fields in ({"concurrency": 3, "per_second": 0.5}, {"paused": True}, {"reset": True}):
            version = settings_version(self._store, "guarded", "a")
            yield from [request("config_group", queue="guarded", group="a", **fields, if_version=version)] * 2
        for fields in ({}, {"group": "a", "dedup_id": "x", "until_started": True}):
            yield _schedule("guarded", **fields)
            version = features_of(self._machine).schedules.get("guarded").version
            yield from (
                request("unschedule", name="guarded", if_version=each) for each in ("other", version, version)
            )
