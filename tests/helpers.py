"""What tests of several parts share: waiting for a state with a bound, a clock that a test turns, a served app."""

import asyncio
import inspect
import re
import socket
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from time import monotonic
from types import FrameType
from typing import Any

from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer

from mufakat_server.common.http_fast_path import Find
from mufakat_server.common.listener import Limits, ListenerRunner

#: How often a state is looked at again, in seconds.
POLL_SECONDS = 0.005
#: How long a state is waited for, in seconds. Only a test that fails waits so long; slow machines need the room.
WITHIN_SECONDS = 30.0


async def eventually(predicate: Callable[[], Any], within_s: float = WITHIN_SECONDS) -> Any:
    """Wait until `predicate()` (awaited where it is a coroutine function) is true, and return what it answered.

    Raises:
        AssertionError: it was still false after `within_s` seconds; the text holds its last answer.
    """
    deadline = monotonic() + within_s
    while True:
        answer = predicate()
        if inspect.isawaitable(answer):
            answer = await answer
        if answer:
            return answer
        assert monotonic() < deadline, f"not within {within_s} s: {predicate!r} last answered {answer!r}"
        await asyncio.sleep(POLL_SECONDS)


def lead_names_to(*ports: int) -> None:
    """From now on, who looks up any name in this event loop is led to the next of these ports of this machine,
    whichever port is asked for; in the end always to the last."""
    left = list(ports)

    async def look_up(*_: object, **__: object) -> list[Any]:
        port = left.pop(0) if len(left) > 1 else left[0]
        return [(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", ("127.0.0.1", port))]

    asyncio.get_running_loop().getaddrinfo = look_up  # type: ignore[method-assign]


class ManualClock:
    """A `common.clock.Clock` that moves only when the test says so."""

    def __init__(self, now_ms: int = 1_000) -> None:
        self.now_ms = now_ms

    def __call__(self) -> int:
        return self.now_ms

    def advance(self, milliseconds: int) -> None:
        assert milliseconds >= 0, "no clock of ours runs backward"
        self.now_ms += milliseconds


class NodeServer(TestServer):
    """Serves as a node does; see `ListenerRunner` and `serving`."""

    def __init__(
        self, app: web.Application, find: Find | None = None, *, refused: list[str] | None = None, **limits: Any
    ) -> None:
        super().__init__(app)
        self._find = find
        self._refused = [] if refused is None else refused
        self._limits = Limits(**{"connections_max": 1_000, "connections_per_address_max": 1_000, **limits})

    async def _make_runner(self, **options: Any) -> ListenerRunner:
        refuse = self._refused.append
        return ListenerRunner(self.app, self._limits, count_refused=refuse, find=self._find, **options)


@asynccontextmanager
async def serving(
    app: web.Application, find: Find | None = None, *, refused: list[str] | None = None, **limits: Any
) -> AsyncIterator[TestClient]:
    """`app` on a loopback port behind a listener of ours, and a client for it. `limits` are those of the listener,
    and `refused` takes the words for what it refuses. `find` finds who answers ahead of `app`."""
    async with TestClient(NodeServer(app, find, refused=refused, **limits)) as client:
        yield client


def programs_of(page: str, language: str) -> list[str]:
    """The blocks of code of a page of the docs."""
    text = (Path(__file__).parents[1] / "docs" / page).read_text("utf-8")
    return re.findall(rf"^```{language}\n(.*?)^```", text, re.MULTILINE | re.DOTALL)


def steps_of(call: Callable[[], Any]) -> int:
    """How many instructions of Python it takes."""
    counted = 0

    def trace(frame: FrameType, event: str, _: Any) -> Any:
        nonlocal counted
        frame.f_trace_opcodes = True
        counted += event == "opcode"
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        call()
    finally:
        sys.settrace(before)
    return counted
