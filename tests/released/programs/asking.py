"""How the programs ask a node over HTTP."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Iterator, Sequence
from types import TracebackType
from typing import Any

import aiohttp

from tests.released.programs.told import Told, kinds_of

#: Headers that programs look at.
HEADERS = ("Allow", "Retry-After")


class Asking:
    """A client of one node, which tells what it answers.

        await ask("POST /lock/acquire", key="A", client_id="me")
        await ask("GET /lock/status", key="A")

    The fields are those of the body, or of the query of a GET.
    """

    def __init__(self, addresses: Sequence[str], told: Told, node: int = 0) -> None:
        self.addresses = addresses
        self.told = told
        self.session = aiohttp.ClientSession(addresses[node])
        self._tells_at_end: Told | None = None

    def at(self, node: int) -> Asking:
        """Another client, of the node with this number. What it is told stands where it ends."""
        other = Asking(self.addresses, Told(), node)
        other._tells_at_end = self.told
        return other

    async def __aenter__(self) -> Asking:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.session.close()
        if self._tells_at_end is not None:
            self._tells_at_end.lines += self.told.lines

    async def __call__(
        self, request: str, /, *, headers: dict[str, str] | None = None, is_of_moment: bool = False, **fields: Any
    ) -> Any:
        """The answer, whatever its status.

        Args:
            is_of_moment: it tells how the cluster is, so that only its fields and kinds of values are kept.
        """
        method, path = request.split()
        data = json.dumps(fields) if method == "POST" else None
        query = None if data else {name: _in_query(value) for name, value in fields.items()}
        headers = ({"Content-Type": "application/json"} if data else {}) | (headers or {})
        what = said(request, headers, fields)
        return await self.send(what, method, path, data, headers, query, is_of_moment=is_of_moment)

    async def post(self, path: str, /, **fields: Any) -> Any:
        """For a body with a field `headers`, which a call would take for the HTTP headers."""
        what = said(f"POST {path}", {}, fields)
        return await self.send(what, "POST", path, json.dumps(fields), {"Content-Type": "application/json"})

    async def wait(self, path: str, is_so: Callable[[Any], Any]) -> None:
        """Look there until it is so. Nobody is told."""
        while True:
            async with self.session.get(path) as answer:
                if is_so(await answer.json()):
                    return
            await asyncio.sleep(0.01)

    async def send(
        self,
        what: str,
        method: str,
        path: str,
        data: str | None = None,
        headers: dict[str, str] | None = None,
        query: dict[str, str] | None = None,
        *,
        is_of_moment: bool = False,
    ) -> Any:
        """Any request; `what` says which, in the list of what was told."""
        async with self.session.request(method, path, data=data, headers=headers, params=query) as answer:
            text = await answer.text("utf-8", "replace")
            shown = {name: answer.headers[name] for name in HEADERS if name in answer.headers}
        is_json = answer.content_type == "application/json"
        value = json.loads(text) if is_json else {answer.content_type: len(text) > 0}
        self.told(what, {"status": answer.status, **shown, "answer": kinds_of(value) if is_of_moment else value})
        return value


def said(request: str, headers: dict[str, str], fields: dict[str, Any]) -> str:
    """A request with the names of all that it says."""
    names = [*names_in(fields), *(name for name in headers if name != "Content-Type")]
    return " ".join((request, *dict.fromkeys(names)))


def names_in(value: Any, before: str = "") -> Iterator[str]:
    """The names of all fields, those within others behind a dot."""
    for each in value if isinstance(value, list) else ():
        yield from names_in(each, before)
    for name, each in value.items() if isinstance(value, dict) else ():
        yield before + name
        yield from names_in(each, f"{before}{name}.")


def _in_query(value: Any) -> str:
    return json.dumps(value) if isinstance(value, bool) else str(value)
