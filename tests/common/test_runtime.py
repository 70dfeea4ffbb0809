"""Tests errors of the event loop, signal handling and supervised background tasks (common/system/runtime.py)."""

import asyncio
import errno
import os
import signal
import time
from types import SimpleNamespace

import pytest

from mufakat_server.common.system import runtime
from mufakat_server.common.system.runtime import (
    Tasks,
    measure_loop_lag,
    on_hangup,
    on_loop_error,
    on_stop_signals,
    settle,
)
from mufakat_server.common.telemetry.logs import SparseLog
from tests.helpers import eventually


async def test_finished_and_stopped_tasks_are_not_failures():
    tasks = Tasks()
    waiting = tasks.start("waiting", asyncio.Event().wait())
    ending = tasks.start("ending", asyncio.sleep(0))
    await ending

    await tasks.stop()

    assert waiting.cancelled()
    assert not tasks.failed.done()


async def test_the_first_task_failure_is_reported():
    """The process must not keep running with a dead background task."""
    tasks = Tasks()

    async def die(error: Exception) -> None:
        raise error

    deaths = [tasks.start("first", die(KeyError())), tasks.start("second", die(ValueError()))]
    await asyncio.wait(deaths)

    assert isinstance(await asyncio.wait_for(tasks.failed, 5), KeyError)


async def test_stop_signals_reach_the_loop():
    """SIGTERM starts a graceful shutdown."""
    heard = []
    on_stop_signals(lambda _: heard.append(True))
    try:
        os.kill(os.getpid(), signal.SIGTERM)

        await eventually(lambda: heard)
    finally:
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().remove_signal_handler(number)


@pytest.mark.parametrize(("is_closed", "is_ignored"), [(False, False), (True, False), (True, True)])
async def test_sighup_is_distinguished_from_a_closed_terminal(
    monkeypatch: pytest.MonkeyPatch, is_closed: bool, is_ignored: bool
):
    """nohup(1) sets SIGHUP to be ignored, which means that the node should outlive the terminal."""
    heard: list[str] = []
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN if is_ignored else signal.SIG_DFL)
    monkeypatch.setattr(os, "isatty", lambda number: True)
    on_hangup(lambda: heard.append("hangup"), on_closed=lambda: heard.append("closed"))
    try:
        monkeypatch.setattr(os, "isatty", lambda number: not is_closed)
        os.kill(os.getpid(), signal.SIGHUP)

        await eventually(lambda: heard)
    finally:
        asyncio.get_running_loop().remove_signal_handler(signal.SIGHUP)
        signal.signal(signal.SIGHUP, before)
    assert heard == ["closed" if is_closed and not is_ignored else "hangup"]


async def test_a_blocked_loop_shows_as_lag():
    lags: list[float] = []
    tasks = Tasks()
    tasks.start("lag", measure_loop_lag(lags.append, interval_seconds=0.001))
    await eventually(lambda: lags)
    lags.clear()

    time.sleep(0.05)  # noqa: ASYNC251 - the stall that is to be seen

    await eventually(lambda: lags)
    assert max(lags) >= 0.04
    await tasks.stop()


@pytest.mark.parametrize("number", [errno.EMFILE, errno.ENFILE])
async def test_running_out_of_descriptors_on_accept_logs_one_line(number: int, monkeypatch: pytest.MonkeyPatch):
    """asyncio would log a traceback for every pending connection, 128 at a time."""
    lines: list[dict] = []
    logger = SimpleNamespace(error=lambda event, **fields: lines.append(fields))
    monkeypatch.setattr(runtime, "sparse_log", SparseLog(logger))
    context = {"message": "socket.accept() failed", "exception": OSError(number, os.strerror(number))}

    for _ in range(128):
        on_loop_error(asyncio.get_running_loop(), context)

    assert ["ulimit -n" in line["advice"] for line in lines] == [True]
    assert "exc_info" not in lines[0]


async def test_other_loop_errors_use_the_default_handler(caplog: pytest.LogCaptureFixture):
    on_loop_error(asyncio.get_running_loop(), {"message": "a callback failed", "exception": KeyError("x")})

    assert [record.getMessage() for record in caplog.records] == ["a callback failed"]


async def test_a_future_is_settled_once() -> None:
    loop = asyncio.get_running_loop()
    told, failed, given_up = loop.create_future(), loop.create_future(), loop.create_future()
    settle(told, 1)
    settle(told, 2)
    settle(told, None, ValueError())
    assert told.result() == 1
    settle(failed, None, ValueError("broken"))
    with pytest.raises(ValueError, match="broken"):
        failed.result()
    given_up.cancel()
    settle(given_up, 3)
    assert given_up.cancelled()
