"""The administration of a queue: its settings, limits, statistics and dead letters, purge and delete."""

import builtins
import logging
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from ._client.base import ClientBase
from ._queueing.sweeps import Progress, sweep
from ._runtime.awaiting import methods_must_be_awaited
from ._values.arguments import check_limit, group_of, several
from ._values.forms import from_stored
from .errors import Refused, error_of

#: Maximum page size of `queue.peek`.
PAGE_MAX = 100
#: Maximum page size of `queue.exceptions`.
EXCEPTIONS_PAGE_MAX = 1_000
#: The node counts the messages that these settings remove. That can take longer than an ordinary request.
RETENTION_SETTINGS = frozenset({"message_ttl", "dead_ttl", "max_dead", "max_dead_bytes"})
COUNTING_SECONDS = 15.0
#: The delivery limits.
LIMIT_SETTINGS = frozenset({
    "concurrency", "per_second", "burst", "group_concurrency", "group_per_second", "group_burst",
})  # fmt: skip

logger: logging.Logger = logging.getLogger("mufakat")


@dataclass(frozen=True, slots=True)
class DeadLetter:
    """A message that was rejected or failed too often, and is no longer delivered.

    Attributes:
        age: seconds since the message was sent or last moved.
        reason: the cause of the failure, if one was recorded.
        consumer: the last consumer that received the message.
        headers: the headers that were sent with the payload.
        group: the message group.
    """

    id: str
    payload: Any
    deliveries: int
    age: float
    reason: str | None = None
    consumer: str | None = None
    headers: Mapping[str, Any] = field(default_factory=dict)
    group: str | None = None


@dataclass(frozen=True, slots=True)
class GroupLimits:
    """The own limits and the hold of one message group, as `Queue.exceptions` returns them.

    A limit of None follows the setting of the queue.

    Attributes:
        concurrency, per_second, burst, paused: see `Queue.configure_group`.
        held_for: the remaining seconds of a hold, or None.
    """

    group: str
    concurrency: int | None = None
    per_second: float | None = None
    burst: int | None = None
    paused: bool = False
    held_for: float | None = None


def _given(**fields: str | None) -> dict[str, str]:
    return {name: value for name, value in fields.items() if value is not None}


def _group_limits(row: Mapping[str, Any]) -> GroupLimits:
    limits = row["concurrency"], row["per_second"], row["burst"]
    return GroupLimits(row["group"], *limits, row["paused"], row["held_for_s"])


def _dead_letter(fields: Mapping[str, Any]) -> DeadLetter:
    failed = fields.get("failed", {})
    return DeadLetter(
        str(fields["msg_id"]),
        from_stored(fields["payload"]),
        int(fields["deliveries"]),
        float(fields["age_s"]),
        failed.get("reason"),
        failed.get("consumer"),
        fields.get("headers", {}),
        fields.get("group"),
    )


def subject_of(queue: str, group: str | None) -> dict[str, Any]:
    """Returns the request fields that name a queue, or one of its message groups."""
    return {"queue": queue} if group is None else {"queue": queue, "group": group_of(group)}


@methods_must_be_awaited
class DeadLetters:
    """The dead letters of one queue: the messages that were rejected or failed too often. `Queue.dead` has it."""

    def __init__(self, client: ClientBase, queue: str) -> None:
        self._client = client
        self._queue = queue

    async def list(
        self, limit: int = 100, *, after: str = "", contains: str = "", group: str | None = None
    ) -> builtins.list[DeadLetter]:
        """Returns up to `limit` dead letters, oldest first.

        Args:
            after: return only dead letters after the one with this id.
            contains: return only dead letters whose JSON payload contains this text (case-sensitive).
            group: return only the dead letters of this message group.

        Raises:
            Refused: the queue does not exist (`reason` is `not_found`).
        """
        found: list[DeadLetter] = []
        body = subject_of(self._queue, group) | {"state": "dead"}
        body |= {"contains": contains} if contains else {}
        while True:
            body |= {"after": after} if after else {}
            body["limit"] = min(limit - len(found), PAGE_MAX)
            page = await self._client.calls.ask("queue.peek", body, changes=False)
            if not page["ok"]:
                raise error_of(page)
            found += map(_dead_letter, page["messages"])
            if len(found) >= limit or not page.get("next"):
                return found
            after = page["next"]

    async def redrive(
        self, ids: Iterable[str] | None = None, *, group: str | None = None, progress: Progress | None = None
    ) -> int:
        """Requeues the dead letters with these ids, or all of them, as if they were new. Returns their number.

        If the queue becomes full, the rest stay dead letters, and a warning is logged. `group`, `progress` and a
        missing queue work as in `Queue.purge`. If the cluster uses access tokens, this requires the role `admin`.
        """
        body = subject_of(self._queue, group)
        if ids is not None:
            body["msg_ids"] = [*several(ids, "ids")]
            if not body["msg_ids"]:
                return 0
        answer = await sweep(self._client, "queue.redrive", body, progress)
        if "limit" in answer:
            text = "queue %r is full (%s); dead letters left: %d; redrive them later"
            logger.warning(text, self._queue, answer["limit"], answer["dead"])
        return int(answer["moved"])


@methods_must_be_awaited
class Administering:
    """Mixin that adds settings, statistics, purge and delete to `Queue`."""

    name: str
    client: ClientBase

    async def configure(self, **settings: Any) -> None:
        """Changes the given settings of the queue. The names are the same as in the `settings` field of `stats`::

            await queue.configure(visibility=60, max_deliveries=5)

        None changes nothing. The text `"default"` unsets `max_bytes`, `retry_delay`, `retry_delay_max`,
        `group_concurrency` or a dead-letter limit. The dead-letter limits are `max_dead`, `max_dead_bytes` and
        `dead_ttl`. They are unset by default, so all dead letters are kept, and `stats` shows them as None.

        A new or lower TTL or dead-letter limit also removes existing messages. A warning in the log counts them.

        `concurrency`, `per_second` and `burst` limit the deliveries to all workers together. `group_concurrency`,
        `group_per_second` and `group_burst` do so for each message group. `paused=False` also ends a hold.

        `keep` is the time in seconds for which each job is remembered after its end. 0 turns that off.

        Raises:
            Refused: a setting is invalid.
        """
        for name, value in settings.items():
            if name in LIMIT_SETTINGS and value is not None and (name, value) != ("group_concurrency", "default"):
                check_limit(value, name)
        wait = COUNTING_SECONDS if RETENTION_SETTINGS & settings.keys() else 0.0
        answer = await self.client.calls.ask("queue.config", {"queue": self.name, **settings}, wait=wait)
        if "removes" in answer:
            verb = "would remove" if settings.get("dry_run") else "remove"
            logger.warning("queue %r: the settings %s existing messages: %s", self.name, verb, answer["removes"])

    async def configure_group(
        self,
        group: str,
        *,
        concurrency: int | None = None,
        per_second: float | None = None,
        burst: int | None = None,
        paused: bool | None = None,
    ) -> None:
        """Gives one message group its own limits, which replace the queue's `group_` settings.

        Such limits are called an *exception*. An argument that is None changes nothing.

        Args:
            concurrency: the maximum number of the group's messages in flight, or 0 for no limit.
            per_second: the maximum rate of its deliveries, or 0 for no limit.
            burst: the number of deliveries that the rate allows at once, after an idle time.
            paused: True stops its deliveries. False resumes them, and also ends a `Hold`.

        Raises:
            Refused: a limit is invalid.
        """
        given = {"concurrency": concurrency, "per_second": per_second, "burst": burst, "paused": paused}
        if not (settings := {name: value for name, value in given.items() if value is not None}):
            raise ValueError("Pass `concurrency`, `per_second`, `burst` or `paused`; or call `reset_group`.")
        if not isinstance(paused, bool | None):
            raise TypeError(f"`paused` is {paused!r}, but must be True or False.")
        await self.configure(group=group_of(group), **settings)

    async def reset_group(self, group: str) -> None:
        """Removes the limits of `Queue.configure_group` and any `Hold` from a message group."""
        await self.configure(group=group_of(group), reset=True)

    async def exceptions(self) -> list[GroupLimits]:
        """Returns the message groups that have their own limits or a `Hold`, sorted by name."""
        found: list[GroupLimits] = []
        body: dict[str, Any] = {"queue": self.name, "limit": EXCEPTIONS_PAGE_MAX}
        while True:
            page = await self.client.calls.ask("queue.exceptions", body, changes=False)
            found += map(_group_limits, page["exceptions"])
            if page["next"] is None:
                return found
            body["after"] = page["next"]

    async def purge(
        self,
        state: str | None = None,
        *,
        group: str | None = None,
        as_of: str | None = None,
        progress: Progress | None = None,
    ) -> int:
        """Removes messages and returns their number. With access tokens, this requires the role `admin`.

        Args:
            state: `ready`, `delayed`, `dead`, `in_flight` or `waiting`; the state of remembered jobs, such as
                `done`; or `ended` for all of those. By default, the first three.
            group: remove only the messages of this message group.
            as_of: the field `mark` of an earlier result of `stats`. It protects messages that you have not seen:
                those that have entered the queue or their state since then stay.
            progress: called repeatedly during a large purge, with the number removed so far and the total.

        Raises:
            Refused: the queue does not exist (`reason` is `not_found`), or a delivery that began after `as_of` would
                be removed (`changed`). Nothing was removed.
        """
        body = subject_of(self.name, group) | _given(state=state, as_of=as_of)
        return int((await sweep(self.client, "queue.purge", body, progress))["purged"])

    async def delete(self, *, force: bool = False, as_of: str | None = None, progress: Progress | None = None) -> int:
        """Like `purge`, but also deletes the queue. Logs a warning if a schedule will recreate it.

        Args:
            force: delete the queue even if consumers are working on its messages.

        Raises:
            Refused: messages are in flight, and `force` is false; or a message has arrived since `as_of`.
        """
        body = {"queue": self.name, "force": force, **_given(as_of=as_of)}
        answer = await sweep(self.client, "queue.delete", body, progress)
        if not answer["ok"]:
            detail = f"`{self.name}` was not deleted: it has messages in flight. `force=True` removes them, too."
            raise Refused(detail, reason=answer["reason"], facts={"in_flight": answer["in_flight"]})
        if "schedules" in answer:
            logger.warning("queue %r will be recreated by schedules: %s", self.name, ", ".join(answer["schedules"]))
        return int(answer["purged"])

    async def stats(self, *, group: str | None = None) -> dict[str, Any]:
        """Returns the statistics of the queue, or of one message group: `ready`, `in_flight`, `delayed`, `dead` and
        more. For the queue, `waiting` counts the final jobs of batches, and `records` the remembered jobs."""
        return await self.client.calls.ask("queue.stats", subject_of(self.name, group), changes=False)

    async def largest_groups(self, limit: int = 20) -> list[dict[str, Any]]:
        """Returns the statistics of the message groups with the most ready messages, largest first.

        Args:
            limit: the maximum number of groups, up to 1,000.
        """
        answer = await self.client.calls.ask("queue.groups", {"queue": self.name, "limit": limit}, changes=False)
        return [*answer["groups"]]
