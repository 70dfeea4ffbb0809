"""The HTTP client of the compatibility programs."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Iterator, Sequence
from types import TracebackType
from typing import Any

import aiohttp

from tests.released.programs.told import Told, kinds_of

#: The response headers that are recorded.
HEADERS = ("Allow", "Retry-After")


class Asking:
    """An HTTP client for one node that records the responses in `told`.

        await ask("POST /lock/acquire", key="A", client_id="me")
        await ask("GET /lock/status", key="A")

    The keyword arguments become the JSON body of a POST or the query of a GET.
    """

    def __init__(self, addresses: Sequence[str], told: Told, node: int = 0) -> None:
        self.addresses = addresses
        self.told = told
        self.session = aiohttp.ClientSession(addresses[node])
        self._tells_at_end: Told | None = None

    def at(self, node: int) -> Asking:
        """Returns a client for the node with this index. Its records are appended to `told` when it is closed."""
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
        """Sends a request and returns the response body, even for an error status.

        Args:
            is_of_moment: the values depend on timing, so only the field names and value types are recorded.
        """
        method, path = request.split()
        data = json.dumps(fields) if method == "POST" else None
        query = None if data else {name: _in_query(value) for name, value in fields.items()}
        headers = ({"Content-Type": "application/json"} if data else {}) | (headers or {})
        what = said(request, headers, fields)
        return await self.send(what, method, path, data, headers, query, is_of_moment=is_of_moment)

    async def post(self, path: str, /, **fields: Any) -> Any:
        """Sends a POST whose body may have a field `headers`. `__call__` would treat that field as HTTP headers."""
        what = said(f"POST {path}", {}, fields)
        return await self.send(what, "POST", path, json.dumps(fields), {"Content-Type": "application/json"})

    async def wait(self, path: str, is_so: Callable[[Any], Any]) -> None:
        """Polls `path` until `is_so` accepts the response. The responses are not recorded."""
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
        """Sends an arbitrary request and records the response under the label `what`."""
        async with self.session.request(method, path, data=data, headers=headers, params=query) as answer:
            text = await answer.text("utf-8", "replace")
            shown = {name: answer.headers[name] for name in HEADERS if name in answer.headers}
        is_json = answer.content_type == "application/json"
        value = json.loads(text) if is_json else {answer.content_type: len(text) > 0}
        self.told(what, {"status": answer.status, **shown, "answer": kinds_of(value) if is_of_moment else value})
        return value


def said(request: str, headers: dict[str, str], fields: dict[str, Any]) -> str:
    """Returns the label of a request: its method and path, followed by the names of its fields and headers."""
    names = [*names_in(fields), *(name for name in headers if name != "Content-Type")]
    return " ".join((request, *dict.fromkeys(names)))


def names_in(value: Any, before: str = "") -> Iterator[str]:
    """Yields the names of all fields, with dotted names for nested fields."""
    for each in value if isinstance(value, list) else ():
        yield from names_in(each, before)
    for name, each in value.items() if isinstance(value, dict) else ():
        yield before + name
        yield from names_in(each, f"{before}{name}.")


def _in_query(value: Any) -> str:
    return json.dumps(value) if isinstance(value, bool) else str(value)
