"""The administration of a queue: its settings, statistics and dead letters."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from mufakat._arguments import several
from mufakat._client_base import ClientBase

#: Maximum page size of `queue.peek`.
PAGE_MAX = 100


@dataclass(frozen=True, slots=True)
class DeadLetter:
    """A message that was rejected or failed too often, and is no longer delivered.

    Attributes:
        age: seconds since the message was sent.
        reason: the cause of the failure, if one was recorded.
        consumer: the last consumer that received the message.
        headers: the headers that were sent with the payload.
    """

    id: str
    payload: Any
    deliveries: int
    age: float
    reason: str | None = None
    consumer: str | None = None
    headers: Mapping[str, Any] = field(default_factory=dict)


def _dead_letter(fields: Mapping[str, Any]) -> DeadLetter:
    failed = fields.get("failed", {})
    return DeadLetter(
        str(fields["msg_id"]),
        fields["payload"],
        int(fields["deliveries"]),
        float(fields["age_s"]),
        failed.get("reason"),
        failed.get("consumer"),
        fields.get("headers", {}),
    )


class DeadLetters:
    """The dead letters of one queue."""

    def __init__(self, client: ClientBase, queue: str) -> None:
        self._client = client
        self._queue = queue

    async def list(self, limit: int = 100, *, after: str = "", contains: str = "") -> list[DeadLetter]:
        """Returns up to `limit` dead letters, oldest first.

        Args:
            after: return only dead letters after the one with this id.
            contains: return only dead letters whose JSON payload contains this text (case-sensitive).
        """
        found: list[DeadLetter] = []
        body: dict[str, Any] = {"queue": self._queue, "state": "dead"}
        body |= {"contains": contains} if contains else {}
        while True:
            body |= {"after": after} if after else {}
            body["limit"] = min(limit - len(found), PAGE_MAX)
            page = await self._client.calls.ask("queue.peek", body, changes=False)
            found += map(_dead_letter, page["messages"])
            if len(found) >= limit or not page.get("next"):
                return found
            after = page["next"]

    async def redrive(self, ids: Iterable[str] | None = None) -> int:
        """Requeues the dead letters with these ids, or all of them, as if they were new. Returns their number.

        If the cluster uses access tokens, this requires the role `admin`.
        """
        body: dict[str, Any] = {"queue": self._queue}
        if ids is not None:
            body["msg_ids"] = [*several(ids, "ids")]
            if not body["msg_ids"]:
                return 0
        return int((await self._client.calls.ask("queue.redrive", body))["moved"])


class Administering:
    """Mixin that adds settings and statistics to `Queue`."""

    name: str
    client: ClientBase

    async def configure(self, **settings: Any) -> None:
        """Changes the given settings of the queue. The names are the same as in the `settings` field of `stats`."""
        await self.client.calls.ask("queue.config", {"queue": self.name, **settings})

    async def stats(self) -> dict[str, Any]:
        """Returns the statistics of the queue: `ready`, `in_flight`, `delayed`, `dead` and more."""
        return await self.client.calls.ask("queue.stats", {"queue": self.name}, changes=False)
