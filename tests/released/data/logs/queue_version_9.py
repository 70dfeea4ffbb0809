"""A script for the queue commands and rules that log version 9 added."""

from collections.abc import Iterator
from typing import Any

from tests.released.data.logs.workload import SNAPSHOT, WALL_MS, Answer, Request, Step, features_of, request

#: One step of a sweep handles 1,000 messages.
TWO_STEPS, THREE_STEPS = 1_010, 2_010


class QueueVersion9Script:
    def __init__(self, machine: Any) -> None:
        self._machine = machine
        #: The commands that continue the two newest sweeps, the newest last.
        self._continue: list[Request] = []
        self._message_id = self._move_id = 0
        self._receipt = ""

    def on_answer(self, answer: Answer) -> None:
        if "sweep_id" in answer:
            self._continue = [*self._continue[-1:], request("continue_sweep", sweep_id=int(answer["sweep_id"]))]
        for message in answer.get("messages", ()):
            self._message_id, self._receipt = int(message["msg_id"]), message["receipt"]
        self._move_id = int(answer.get("move_id", self._move_id))

    def steps(self) -> Iterator[Step]:
        yield from self._last_attempts()
        yield from self._ages()
        yield from self._hashed_ids()
        yield from self._schedule_with_an_id()
        yield from self._move_of_a_blocked_group()
        yield from self._writes_during_a_delete()
        yield from self._settings_during_a_delete()
        yield from self._arrivals_during_a_delete()
        yield from self._purge_and_delay()
        yield from self._limited_redrive()
        # A snapshot splits this message. Its stored response later fills a chunk of the archive.
        yield from (request("enq", queue="large", payload=b"1" * 530_000), SNAPSHOT)
        yield request("pop", queue="large")._replace(key="large")

    def _last_attempts(self) -> Iterator[Step]:
        """The consumer disconnects, and its delivery then times out."""
        for marks in ((True,), (True, None), (True, False)):
            yield from (_send("last"), request("deq", queue="last", consumer="c1", node="n1"))
            for mark in marks:
                yield request("extend", msg_id=self._message_id, visibility_ms=500, last_attempt=mark)
            yield from (request("give_back", deliveries=[(self._message_id, self._receipt)], seen=True), 500)
        yield _sweep("delete", "last")

    def _ages(self) -> Iterator[Step]:
        """`message_ttl` counts from the end of the delay, except for SQS. `dead_ttl` counts from the failure."""
        for queue, labels in (("ages", None), ("amazon", [("sqs/CreatedTimestamp", "1")])):
            yield request("config", queue=queue, message_ttl_ms=900, dead_ttl_ms=900, labels=labels)
        yield from (_send(queue, delay_ms=600) for queue in ("ages", "ages", "amazon"))
        yield from (SNAPSHOT, 600, 400, request("pop", queue="amazon"), request("deq", queue="ages"))
        yield from (request("reject", msg_id=self._message_id), 499, 1, 399, _sweep("redrive", "ages"), 899, 1)

    def _hashed_ids(self) -> Iterator[Step]:
        yield request("config", queue="ids", dedup_window_ms=900)
        yield from (_send("ids", dedup_id=each) for each in "aba")
        for limit in ("dedup_bytes_max", "dedup_bytes_per_queue_max"):
            yield from (request("set_limits", limits=[(limit, 1)]), _send("ids", dedup_id="c"))
            yield request("set_limits", limits=[(limit, None)])
        yield from (SNAPSHOT, 899, _send("ids", dedup_id="a"), 1, _send("ids", dedup_id="a"), _sweep("delete", "ids"))

    def _schedule_with_an_id(self) -> Iterator[Step]:
        """The schedule skips its due times while its previous message is in the queue."""
        yield request(
            "schedule",
            name="report",
            queue="reports",
            payload=b"1",
            priority=0,
            delay_ms=0,
            ttl_ms=0,
            cron="",
            zone="",
            every_ms=500,
            missed="all",
            since_ms=WALL_MS,
            next_ms=WALL_MS + 500,
            group="g",
            dedup_id="id",
        )
        for now_ms in (WALL_MS + 1_000, WALL_MS + 2_000):
            revision = features_of(self._machine).schedules.get("report").revision
            firing = ("report", revision, (now_ms - 500, now_ms), 0, now_ms, now_ms + 500)
            yield from (request("fire", firings=[firing], again_ms=now_ms), request("pop", queue="reports"))

    def _move_of_a_blocked_group(self) -> Iterator[Step]:
        """The move waits for the message in flight, and leaves the newer messages."""
        yield from (*(_send("from", group="g") for _ in range(3)), _send("from"), request("deq", queue="from"))
        yield request("move", queue="from", to="to", per_second=0, began_ms=WALL_MS)
        yield from (_send("from", priority=9), _send("from", group="g"))
        yield from (request("move_on", steps=[(self._move_id, moved, 9)]) for moved in (0, 1))
        yield from (SNAPSHOT, request("ack", msg_id=self._message_id))
        yield request("move_on", steps=[(self._move_id, 1, 9)])

    def _writes_during_a_delete(self) -> Iterator[Step]:
        """The last step keeps the newer messages, but resets the newer settings and forgets the newer ids."""
        yield from (_fill("doomed", THREE_STEPS), request("config", queue="doomed", max_deliveries=7))
        yield from (request("deq", queue="doomed"), _sweep("delete", "doomed"))
        yield from [_sweep("delete", "doomed", True)._replace(key="delete")] * 2
        yield request("config", queue="doomed", paused=True, max_messages=5_000, labels=[("a", "1")])
        yield from (_send("doomed", dedup_id="new"), request("config", queue="doomed", begins=True), SNAPSHOT)
        yield from (self._continue[-1], request("config", queue="doomed", visibility_ms=700), _send("doomed"))
        yield from (self._continue[-1], _send("doomed", dedup_id="new"), request("deq", queue="doomed", max=9))
        yield from (self._continue[-1], _sweep("delete", "doomed", True))

    def _settings_during_a_delete(self) -> Iterator[Step]:
        """The last step removes the queue with its newer settings, and ends a second delete."""
        yield from (_fill("doomed", THREE_STEPS), _sweep("delete", "doomed"), _sweep("delete", "doomed"))
        yield from (request("config", queue="doomed", max_deliveries=2, dead_letter_queue="failed"), SNAPSHOT)
        yield from (self._continue[0], _send("doomed"), self._continue[1], request("pop", queue="doomed"))

    def _arrivals_during_a_delete(self) -> Iterator[Step]:
        """A dead letter and a moved message keep their ids. The delete misses an id that it has already passed."""
        yield from (request("config", queue="source", dead_letter_queue="doomed"), _send("source"))
        yield from (_fill("doomed", TWO_STEPS), _send("source"), _sweep("delete", "doomed"))
        yield request("deq", queue="source")
        yield request("reject", msg_id=self._message_id)
        yield request("move", queue="source", to="doomed", per_second=0, began_ms=WALL_MS)
        yield from (request("move_on", steps=[(self._move_id, 0, 9)]), self._continue[-1])
        yield from [request("pop", queue="doomed")] * 2

    def _purge_and_delay(self) -> Iterator[Step]:
        yield from (_fill("slow", TWO_STEPS, delay_ms=900), _sweep("change_delay", "slow", 900, 0))
        yield from (self._continue[-1], _sweep("purge", "slow", (0, 1, 3)), _send("slow"), SNAPSHOT)
        yield from (*reversed(self._continue), *self._continue, request("pop", queue="slow"))

    def _limited_redrive(self) -> Iterator[Step]:
        """A message that fails again stays dead, and the second step stops at `max_messages`."""
        yield from (request("config", queue="dead", max_deliveries=1), _fill("dead", TWO_STEPS))
        yield from [request("deq", queue="dead", max=1_000, visibility_ms=500, several=True)] * 2
        yield from (500, 0, 0, request("config", queue="dead", max_messages=1_005), _sweep("redrive", "dead"))
        yield request("deq", queue="dead")
        yield from (request("reject", msg_id=self._message_id), self._continue[-1], _sweep("redrive", "dead"))
        yield _sweep("delete", "dead")
        yield self._continue[-1]


def _sweep(op: str, *fields: Any) -> Request:
    return request("start_sweep", op=op, fields=fields)


def _send(queue: str, **fields: Any) -> Request:
    return request("enq", queue=queue, payload=b"1", **fields)


def _fill(queue: str, count: int, delay_ms: int = 0) -> Request:
    return request("enq_batch", messages=[(queue, b"1", 0, delay_ms, 0)] * count)
