"""A client that watches the cache or a lock with server-sent events, for the compatibility programs."""

from __future__ import annotations

import json

from tests.released.programs.asking import Asking


class Watching:
    """A client of `GET /cache/watch` or `GET /lock/watch` that records each event."""

    def __init__(
        self, ask: Asking, headers: dict[str, str] | None = None, path: str = "/cache/watch", **query: str
    ) -> None:
        self._told = ask.told
        self._what = " ".join([f"GET {path}", *query, *(headers or {})])
        self._request = ask.session.get(path, params=query, headers=headers)

    async def __aenter__(self) -> Watching:
        self._answer = await self._request.__aenter__()
        return self

    async def __aexit__(self, *_: object) -> None:
        self._answer.close()

    async def next(self) -> str:
        """Reads and records the next event. Returns its id, or "" for the final event, which has no id."""
        event: dict[str, str] = {}
        while "event" not in event:
            assert not self._answer.content.at_eof(), f"{self._what} ended with the status {self._answer.status}"
            event = {}
            async for line in self._answer.content:
                name, _, value = line.decode().rstrip("\n").partition(": ")
                if not name:
                    break
                event[name] = value
        self._told(self._what, {"answer": {event["event"]: json.loads(event["data"])}})
        return event.get("id", "")
