"""Shared test helpers: polling with a timeout, a manual clock and a test server."""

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

from mufakat_server.common.net.client_limits import Limits
from mufakat_server.common.net.http_connection import Find
from mufakat_server.common.net.listener import ListenerRunner

#: Polling interval of `eventually`, in seconds.
POLL_SECONDS = 0.005
#: Default timeout of `eventually`, in seconds. It is generous for slow hosts, and only failing tests reach it.
WITHIN_SECONDS = 30.0


async def eventually(predicate: Callable[[], Any], within_s: float = WITHIN_SECONDS) -> Any:
    """Polls `predicate()` until its result is true, and returns the result. `predicate` may be async.

    Raises:
        AssertionError: the result was still false after `within_s` seconds. The message includes the last result.
    """
    deadline = monotonic() + within_s
    while True:
        answer = predicate()
        if inspect.isawaitable(answer):
            answer = await answer
        if answer:
            return answer
        assert monotonic() < deadline, f"not within {within_s} s: {predicate!r} last returned {answer!r}"
        await asyncio.sleep(POLL_SECONDS)


def patch_dns(*ports: int) -> None:
    """Patches DNS resolution in the running event loop. Each lookup returns 127.0.0.1 with the next of `ports`, for
    any name and port. The last port is then repeated."""
    left = list(ports)

    async def look_up(*_: object, **__: object) -> list[Any]:
        port = left.pop(0) if len(left) > 1 else left[0]
        return [(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", ("127.0.0.1", port))]

    asyncio.get_running_loop().getaddrinfo = look_up  # type: ignore[method-assign]


class ManualClock:
    """A `common.clock.Clock` that moves only when the test calls `advance`."""

    def __init__(self, now_ms: int = 1_000) -> None:
        self.now_ms = now_ms

    def __call__(self) -> int:
        return self.now_ms

    def advance(self, milliseconds: int) -> None:
        assert milliseconds >= 0, "the clock must not run backward"
        self.now_ms += milliseconds


class NodeServer(TestServer):
    """A test server that uses the same listener as a real node. See `ListenerRunner` and `serving`."""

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
    """Serves `app` on a loopback port with the node's listener, and yields a client.

    `limits` configures the listener, and `refused` collects the reasons for its rejections. `find` looks up fast
    path handlers, which take precedence over `app`.
    """
    async with TestClient(NodeServer(app, find, refused=refused, **limits)) as client:
        yield client


def numbers_about(page: str, topic: str) -> set[int]:
    """Returns the numbers in those paragraphs, list items and table rows of a docs page that contain `topic`."""
    parts = re.split(r"\n(?=\n|[-|] )", (Path(__file__).parents[1] / "docs" / page).read_text("utf-8"))
    text = " ".join(part for part in parts if topic in part)
    return {int(number.replace(",", "")) for number in re.findall(r"\d+(?:,\d{3})*", text)}


def code_blocks(page: str, language: str) -> list[str]:
    """Returns the code blocks in `language` from a page in docs/."""
    text = (Path(__file__).parents[1] / "docs" / page).read_text("utf-8")
    return re.findall(rf"^```{language}\n(.*?)^```", text, re.MULTILINE | re.DOTALL)


def count_instructions(call: Callable[[], Any]) -> int:
    """Returns the number of Python bytecode instructions that `call` executes."""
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


def admission_problem(replica) -> str:
    """Returns why the replica is not admitted to its group, or ""."""
    reason = replica.condition.admission_reason
    return reason.text if reason else ""
