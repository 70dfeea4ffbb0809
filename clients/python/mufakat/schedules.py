"""The methods of `Queue` that manage schedules, which make the cluster send recurring messages."""

from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal

from ._client.base import ClientBase
from ._connection.old_sentences import is_unknown_field
from ._queueing.schedule_names import check_schedule_name, stored_schedule
from ._runtime.awaiting import methods_must_be_awaited
from ._values.arguments import seconds, text
from ._values.forms import from_stored
from ._values.payload_types import stored_payload
from .errors import MufakatError

#: Selects which messages are sent late if they became due while the cluster was down.
Missed = Literal["none", "last", "all"]
#: Which message with the same `dedup_id` makes a schedule skip its run: an unfinished one, or only a waiting one.
ScheduleDedup = Literal["until_done", "until_started"]


@dataclass(frozen=True, slots=True)
class Schedule:
    """The definition and status of a recurring message, as `Queue.schedules` returns it.

    Attributes:
        cron: the cron expression, in the time zone `zone`. None if the schedule uses the interval `every`.
        next: the next due time.
        last: the last due time.
        outcome: the result at the last due time: `fired`, `missed` (over a minute late), `refused` (the queue
            was full, and the cluster retries) or `skipped` (a message with the `dedup_id` was unfinished).
        fired: the number of messages sent.
        refused: the number of messages whose first attempt failed because the queue was full.
        skipped: the number of runs that were skipped because of the `dedup_id`.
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
            cron: a cron expression: minute, hour, day of the month, month, day of the week.
            zone: the time zone of `cron`.
            every: an interval of at least 1 second, instead of `cron`.
            missed: which messages to send if they are over a minute late: `none`, `last` or `all` (up to 1,000).
            payload, delay, priority, ttl: as in `send`, for each message.
            group: a message group. The runs are then delivered in order, one at a time.
            dedup_id: a run is skipped while the queue has an unfinished message with this id.
            dedup: with `until_started`, a run is skipped only while that message waits, and not while it runs.

        Returns:
            The due time of the next message.

        Raises:
            Refused: another queue has a schedule with this name, or the cluster rejects `cron` or `zone`.
        """
        if (cron is None) == (every is None):
            raise ValueError("Pass exactly one of `cron` and `every`.")
        body: dict[str, Any] = {"name": text(name, "name"), "queue": self.name, "missed": missed}
        body["payload"] = stored_payload(payload, self._type, self.name)
        if cron is not None:
            body |= {"cron": text(cron, "cron"), "zone": text(zone, "zone")}
        if every is not None:
            body["every"] = seconds(every, "every", above=True)
        if ttl is not None:
            body["ttl"] = seconds(ttl, "ttl", above=True)
        if group is not None:
            body["group"] = text(group, "group")
        if dedup_id is not None:
            body["dedup_id"] = text(dedup_id, "dedup_id")
        if dedup != "until_done":
            if dedup_id is None:
                raise ValueError("`dedup` requires a `dedup_id`.")
            body["dedup"] = dedup
        body |= {"delay": seconds(delay, "delay"), "priority": priority}
        await check_schedule_name(self.client, name, self.name)
        answer = await self.client.calls.ask("queue.schedule", body)
        return datetime.fromisoformat(answer["next_due"])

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
    )


def _moment(fields: str | None) -> datetime | None:
    return None if fields is None else datetime.fromisoformat(fields)
