"""The methods of `Queue` and `Worker` for schedules, which make the cluster send recurring messages."""

from dataclasses import dataclass
from datetime import datetime
from typing import Any

import msgspec

from ._client.base import ClientBase
from ._connection.old_sentences import is_unknown_field
from ._queueing.schedule_bodies import Missed, ScheduleDedup, schedule_body
from ._queueing.schedule_names import check_schedule_name, stored_schedule
from ._runtime.awaiting import methods_must_be_awaited
from ._values.arguments import text
from ._values.encoding import encode
from ._values.forms import from_stored
from ._values.payload_types import stored_payload
from ._working.declarations import Declaration, check_options, chosen_queue, serves, stored_name
from ._working.handler import Handler
from .errors import MufakatError, Refused

__all__ = ["Declaring", "Missed", "Schedule", "ScheduleDedup", "Scheduling"]


@dataclass(frozen=True, slots=True)
class Schedule:
    """The definition and status of a recurring message, as `Queue.schedules` returns it.

    Attributes:
        cron: the cron expression, in the time zone `zone`. None if the schedule uses the interval `every`.
        next: the next due time. None during a pause.
        last: the last due time.
        outcome: the result at the last due time: `fired`, `missed` (over a minute late), `refused` (the queue
            was full, and the cluster retries) or `skipped` (a message with the `dedup_id` was unfinished).
        fired: the number of messages sent.
        refused: the number of messages whose first attempt failed because the queue was full.
        skipped: the number of runs that were skipped because of the `dedup_id`.
        paused: True after `Queue.pause_schedule`.
        declared: True if it comes from `Worker.schedule`.
    """

    name: str
    queue: str
    payload: Any
    cron: str | None
    zone: str
    every: float | None
    next: datetime | None
    last: datetime | None
    outcome: str | None
    fired: int
    refused: int
    skipped: int = 0
    group: str | None = None
    dedup_id: str | None = None
    dedup: ScheduleDedup = "until_done"
    paused: bool = False
    declared: bool = False


@methods_must_be_awaited
class Scheduling[Carried = Any]:
    """Mixin that adds schedules to `Queue`."""

    name: str
    client: ClientBase
    _type: Any

    async def schedule(
        self,
        name: str,
        *,
        payload: Carried,
        cron: str | None = None,
        zone: str = "UTC",
        every: float | None = None,
        missed: Missed = "last",
        delay: float = 0.0,
        priority: int = 0,
        ttl: float | None = None,
        group: str | None = None,
        dedup_id: str | None = None,
        dedup: ScheduleDedup = "until_done",
    ) -> datetime:
        """Makes the cluster send a recurring message, even while this program is not running::

            await queue.schedule("report", cron="0 8 * * MON", zone="Europe/Berlin", payload={"of": "week"})

        Repeating the same call has no effect, so a program can call this at every start.

        Args:
            name: a name that is unique across all queues. This queue's schedule with the name is replaced.
            cron: a cron expression: minute, hour, day of the month, month, day of the week; or a name like `@daily`.
            zone: the time zone of `cron`.
            every: an interval of at least 1 second, instead of `cron`.
            missed: which messages to send if they are over a minute late: `none`, `last` or `all` (up to 1,000).
            payload, delay, priority, ttl: as in `send`, for each message.
            group: a message group. The runs are then delivered in order, one at a time.
            dedup_id: a run is skipped while the queue has an unfinished message with this id.
            dedup: with `until_started`, a run is skipped only while that message waits, and not while it runs.

        Returns:
            The due time of the next message. A paused schedule stays paused, and skips that time.

        Raises:
            Refused: another queue has a schedule with this name, or the cluster rejects `cron` or `zone`.
        """
        body = schedule_body(
            cron=cron, zone=zone, every=every, missed=missed, delay=delay, priority=priority, ttl=ttl, group=group,
            dedup_id=dedup_id, dedup=dedup,
        )  # fmt: skip
        body |= {"name": text(name, "name"), "queue": self.name}
        body["payload"] = stored_payload(payload, self._type, self.name)
        await check_schedule_name(self.client, name, self.name)
        answer = await self.client.calls.ask("queue.schedule", body)
        return datetime.fromisoformat(answer["next_due"])

    async def pause_schedule(self, name: str) -> None:
        """Stops a schedule of this queue until `resume_schedule`, even if it is replaced or declared again.

        Raises:
            Refused: the queue has no schedule with this name.
        """
        await self._change_schedule("queue.schedule.pause", name)

    async def resume_schedule(self, name: str) -> datetime | None:
        """Continues a paused schedule, and returns its next due time. The runs of the pause are skipped.

        Raises:
            Refused: the queue has no schedule with this name.
        """
        return _moment((await self._change_schedule("queue.schedule.resume", name))["next_due"])

    async def _change_schedule(self, operation: str, name: str) -> dict[str, Any]:
        answer = await self.client.calls.ask(operation, {"name": text(name, "name"), "queue": self.name})
        if not answer["ok"]:
            raise Refused(f"The queue `{self.name}` has no schedule `{name}`.", reason=answer["reason"])
        return answer

    async def unschedule(self, name: str) -> bool:
        """Deletes a schedule of this queue. Returns False if the queue has no schedule with this name.

        Messages already sent are kept.
        """
        calls, body = self.client.calls, {"name": text(name, "name")}
        try:
            # A write gets `not_ready` only if some node of the group is too old for it.
            answer = await calls.ask("queue.unschedule", body | {"queue": self.name}, final=("not_ready",))
            return bool(answer["deleted"])
        except MufakatError as error:
            if error.reason != "not_ready" and not is_unknown_field("queue", error.detail):
                raise
        # The group has a node of 0.5.0. A schedule's version also depends on its queue, so it protects the others.
        # The loop repeats only if another client has redefined the schedule between the two requests.
        while (stored := await stored_schedule(self.client, name)) and stored["queue"] == self.name:
            answer = await calls.ask("queue.unschedule", body | {"if_version": stored["version"]})
            if answer["ok"]:
                return bool(answer["deleted"])
        return False

    async def schedules(self) -> list[Schedule]:
        """Returns the schedules of this queue, sorted by name."""
        found: list[Schedule] = []
        body: dict[str, Any] = {"queue": self.name}
        while True:
            page = await self.client.calls.ask("queue.schedules", body, changes=False)
            found += map(_schedule, page["schedules"])
            if not page["next"]:
                return found
            body["after"] = page["next"]


class Declaring:
    """Mixin that adds schedules to `Worker`."""

    _client: ClientBase
    #: One for each decorator of the function.
    _handlers: tuple[Handler, ...]

    def schedule(
        self,
        *,
        payload: Any,
        cron: str | None = None,
        zone: str = "UTC",
        every: float | None = None,
        missed: Missed = "last",
        delay: float = 0.0,
        priority: int = 0,
        ttl: float | None = None,
        group: str | None = None,
        dedup_id: str | None = None,
        dedup: ScheduleDedup = "until_done",
        name: str | None = None,
        queue: str | None = None,
    ) -> str:
        """Declares a recurring message for this worker::

            @reports.worker()
            def report(kind: str) -> None: ...

            report.schedule(cron="@daily", payload="sales")

        This sends no request. Call it before `Client.run`, which stores and renews the schedule. If the declaration
        leaves the code, the cluster deletes the schedule after workers of its queue have run for an hour.

        Args:
            payload, cron, zone, every, missed, delay, priority, ttl, group, dedup_id, dedup: as in `Queue.schedule`.
            name: tells several schedules of one function apart.
            queue: the queue that gets the messages. Only a worker of several queues needs it.

        Returns:
            The name of the schedule in the cluster: `QUEUE:FUNCTION`, or `QUEUE:FUNCTION.NAME`.

        Raises:
            TypeError: the payload does not have the worker's type.
            ValueError: an option is invalid, the queue is unclear, or the client already declares this name. Only
                the cluster checks `zone` and the fields of `cron`, and `Client.run` logs its refusal.
        """
        body = schedule_body(
            cron=cron, zone=zone, every=every, missed=missed, delay=delay, priority=priority, ttl=ttl, group=group,
            dedup_id=dedup_id, dedup=dedup,
        )  # fmt: skip
        check_options(body)
        queue = chosen_queue([each.source for each in self._handlers], queue, self._handlers[0].name)
        handler = next(each for each in self._handlers if serves(each.source, queue))
        # Encode it now, because the program may change the value later.
        body["payload"] = msgspec.Raw(encode(stored_payload(payload, handler.type, queue)))
        name = stored_name(queue, handler.name, name)
        # A text that cannot be sent, such as one with a lone surrogate, would otherwise end `run`.
        encode([name, body])
        if any(each.name == name for other in self._client.workers for each in other.schedules):
            raise ValueError(f"The schedule {name!r} is already declared. Pass a different `name=` for each.")
        handler.schedules.append(Declaration(name, queue, body))
        return name


def _schedule(fields: dict[str, Any]) -> Schedule:
    return Schedule(
        fields["name"],
        fields["queue"],
        from_stored(fields["payload"]),
        fields["cron"],
        fields["zone"],
        fields["every"],
        _moment(fields["next_due"]),
        _moment(fields["last_due"]),
        fields["last_outcome"],
        fields["fired_total"],
        fields["refused_total"],
        fields["skipped_total"],
        fields["group"],
        fields["dedup_id"],
        fields["dedup"] or "until_done",
        # A node of 0.5.0 does not send these fields.
        fields.get("paused", False),
        fields.get("declared", False),
    )


def _moment(fields: str | None) -> datetime | None:
    return None if fields is None else datetime.fromisoformat(fields)
