"""Tests workers with `processes`. This process is the parent; `test_process_programs.py` has whole programs."""

import asyncio
import logging
import os
import signal
import threading
from contextlib import asynccontextmanager, contextmanager
from dataclasses import replace
from datetime import UTC, date, datetime
from functools import partial

import psutil
import pytest

import mufakat
from mufakat import Backoff, Processes
from mufakat._working.processes import child, pool
from tests.helpers import WITHIN_SECONDS, eventually
from tests.library.adapters import is_alive
from tests.library.queue_tools import has_stats, simulated
from tests.library.scripted import concurrently
from tests.library.workers import child_jobs
from tests.library.workers.child_jobs import Order, act


@asynccontextmanager
async def serving(node, key, function=act, *, middleware=(), visibility=None, **options):
    options = {"processes": True, "concurrency": 1, "retry": Backoff(max_attempts=1)} | options
    async with mufakat.connect(node, middleware=middleware) as client:
        queue = client.queue(key, visibility=visibility)
        queue.worker(**options)(function)
        async with concurrently(client.run()):
            yield queue


async def result_of(queue, does="nothing", **more):
    return await (await queue.submit({"does": does, **more})).result(timeout=WITHIN_SECONDS)


async def hanging(queue, file):
    """Returns the job, and the ids of its process and its subprocesses."""
    job = await queue.submit({"does": "hang", "file": str(file)})
    await eventually(file.exists)
    return job, [*map(int, file.read_text().split())]


class Outcomes(mufakat.Middleware):
    def __init__(self, on_end=lambda: None):
        self.seen, self._on_end = {}, on_end

    @contextmanager
    def around_job(self, message):
        try:
            yield
        finally:
            self.seen.setdefault(str(message.payload), message.outcome)
            self._on_end()


# As in a thread


async def test_job_has_its_typed_payload_its_message_and_its_result(node, key):
    async with serving(node, key, child_jobs.describe) as queue:
        job = await queue.submit(Order(date(2027, 1, 4), b"\xff"), group="acme", headers={"tenant": 7})

        result = await job.result(timeout=WITHIN_SECONDS)

    assert abs((datetime.fromisoformat(result.pop("sent_at")) - datetime.now(UTC)).total_seconds()) < 60
    assert result == {
        **{"order": {"day": "2027-01-04", "data": "/w=="}, "day": 0, "id": job.id, "queue": key, "group": "acme"},
        **{"delivery": 1, "headers": {"tenant": 7}, "is_last_attempt": True, "lost": False, "has_ended": False},
    }


@pytest.mark.long
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
async def test_each_error_has_the_same_outcome_as_in_a_thread(node, key, caplog):
    names, found = [*child_jobs.ERRORS, "returns", "forgets await"], {}
    for processes in (False, True):
        caplog.clear()
        found[processes] = (outcomes := Outcomes()).seen
        options = {"middleware": [outcomes], "processes": processes}
        async with serving(node, f"{key}-{processes}", child_jobs.fail, **options) as queue:
            await queue.send_many(names)
            await eventually(lambda seen=outcomes.seen: len(seen) == len(names))

    in_threads, in_processes = (
        {name: replace(each, error=None) for name, each in found[key].items()} for key in found
    )
    assert in_processes == in_threads
    assert type(found[True]["plain"].error) is KeyError
    assert "raise ERRORS[name]()" in caplog.text


@pytest.mark.long
async def test_job_reports_progress_settles_its_message_and_uses_a_client(node, key, tmp_path):
    async with serving(node, key, retry=Backoff(first=0.01)) as queue:
        job = await queue.submit({"does": "progress", "file": str(tmp_path / "go")})

        async def has_progress():
            return (await job.status()).progress == {"page": 3}

        await eventually(has_progress)
        (tmp_path / "go").touch()
        following = queue.client.queue(f"{key}-next")

        assert await result_of(queue, "ack", address=node, next=following.name) == "early"
        assert (await following.take(type=Order)).payload == Order(date(2027, 1, 1), b"\xff")

        # The second attempt continues the batch of the first.
        await result_of(queue, "fan out", address=node, next=following.name)
        assert [each.payload for each in await following.take_many(9)] == [1, 2]

        text = os.urandom(100_000).hex()
        assert await result_of(queue, "large", text=text) == text[::-1]


@pytest.mark.long
async def test_async_function_runs_in_the_child(node, key):
    async with serving(node, key, child_jobs.in_task) as queue:
        results = [await (await queue.submit(number)).result(timeout=WITHIN_SECONDS) for number in (1, 2)]

    assert results == [[1, results[0][1]], [2, results[0][1]]] and results[0][1] != os.getpid()


@pytest.mark.long
async def test_event_loop_of_a_child_runs_between_jobs_and_an_exit_in_it_ends_the_child(node, key, tmp_path):
    async with serving(node, key, child_jobs.leaves_a_task) as queue:
        await result_of(queue, file=str(tmp_path / "done"))
        await eventually((tmp_path / "done").exists)

        with pytest.raises(mufakat.JobFailed, match="has exited with the code 1"):
            await result_of(queue, "exit")


@pytest.mark.long
async def test_records_pass_the_levels_filters_and_handlers_of_the_parent(node, key, caplog, monkeypatch):
    def redact(record):
        assert record.msg != "breaks the filter"
        if isinstance(record.args, dict):
            record.args["password"] = "***"
        return True

    caplog.set_level(logging.INFO, "shop")
    monkeypatch.setattr(logging.getLogger("shop"), "filters", [redact])
    async with serving(node, key) as queue:
        pid = await result_of(queue, "log")

    first, redacted, number, structured, failed = (each for each in caplog.records if each.name == "shop")
    assert (first.getMessage(), first.tenant, first.process, first.funcName) == ("3 pages", "acme", pid, "log")
    assert (redacted.getMessage(), number.getMessage()) == ("*** on datetime.date(2027, 1, 1)", "7 euros")
    assert (structured.msg, failed.exc_info[0]) == ({"event": "structured"}, KeyError)


@pytest.mark.parametrize("processes", [False, pytest.param(True, marks=pytest.mark.long)])
async def test_middleware_wraps_the_call_in_its_thread_or_process(node, key, processes):
    async with serving(node, key, middleware=[Outcomes(), child_jobs.Local()], processes=processes) as queue:
        assert await result_of(queue, "local") == f"from {os.getpid()}"
        assert not hasattr(child_jobs.LOCAL, "note")


async def test_middleware_wraps_the_call_of_an_async_job(node, key):
    async def job(_):
        return child_jobs.LOCAL.note

    async with serving(node, key, job, middleware=[child_jobs.Local()], processes=False) as queue:
        assert await result_of(queue) == f"from {os.getpid()}"


# Stops and crashes


@pytest.mark.long
@pytest.mark.parametrize("cause", ["timeout", "cancellation", "drain"])
async def test_child_and_its_subprocesses_are_dead_before_the_job_ends(node, key, tmp_path, cause):
    pids, alive, stop = [], [], asyncio.Event()
    outcomes = Outcomes(lambda: alive.append(is_alive(pids[0])))
    async with mufakat.connect(node, middleware=[outcomes]) as client:
        queue = client.queue(key, visibility=0.6 if cause == "cancellation" else None, retry=Backoff(first=600))
        queue.worker(processes=True, concurrency=1, timeout=2 if cause == "timeout" else None)(act)
        async with concurrently(client.run(stop=stop, drain=0)):
            job, pids[:] = await hanging(queue, tmp_path / "pids")
            if cause == "cancellation":
                await queue.cancel(job.id)
            elif cause == "drain":
                stop.set()
            await eventually(lambda: alive)
            await eventually(lambda: not any(map(is_alive, pids)))

            kind = {"timeout": "failed", "cancellation": "lost", "drain": "interrupted"}[cause]
            assert (alive, [each.kind for each in outcomes.seen.values()]) == ([False], [kind])
            if cause == "drain":
                assert (await queue.take(wait=WITHIN_SECONDS)).delivery == 1
            else:
                assert await result_of(queue) not in pids


@pytest.mark.long
async def test_crash_fails_only_its_job_and_names_the_signal(node, key, tmp_path):
    async with serving(node, key, concurrency=2) as queue:
        neighbour = await queue.submit({"does": "progress", "file": str(tmp_path / "go")})
        for does, end in (("crash", "was ended by SIGSEGV"), ("quit", "has exited with the code 3")):
            with pytest.raises(mufakat.JobFailed) as failed:
                await result_of(queue, does)
            assert failed.value.failure == f"ChildProcessError: The process of the job {end}."
        (tmp_path / "go").touch()

        assert is_alive(await neighbour.result(timeout=WITHIN_SECONDS))


@pytest.mark.long
@pytest.mark.parametrize("is_noticed", [True, False])
async def test_death_of_an_idle_child_costs_no_attempt(node, key, is_noticed, caplog):
    class Killer(mufakat.Middleware):
        pid = 0

        @contextmanager
        def around_job(self, message):
            if self.pid:
                os.kill(self.pid, signal.SIGKILL)
            yield

    def is_logged():
        return "an idle child process of act was ended by SIGKILL" in caplog.text

    async with serving(node, key, middleware=[killer := Killer()]) as queue:
        first = await result_of(queue)
        if is_noticed:
            os.kill(first, signal.SIGKILL)
            await eventually(is_logged)
        else:
            os.kill(first, signal.SIGSTOP)
            await eventually(lambda: psutil.Process(first).status() == psutil.STATUS_STOPPED)
            killer.pid = first

        assert await result_of(queue) != first and is_logged()


@pytest.mark.long
async def test_child_ignores_stop_signals_but_its_subprocesses_do_not(node, key):
    async with serving(node, key) as queue:
        assert await result_of(queue, "signals") == -signal.SIGTERM


@pytest.mark.long
async def test_child_is_replaced_after_its_jobs_or_above_its_memory(node, key):
    async with serving(node, key, processes=Processes(max_jobs=3, max_bytes=100_000_000)) as queue:
        pids = [await result_of(queue, does) for does in ("", "", "", "", "leak", "")]

    assert [pids.index(each) for each in pids] == [0, 0, 0, 3, 3, 5]


@pytest.mark.long
async def test_no_message_is_taken_while_no_child_is_ready(node, key):
    stop = asyncio.Event()
    async with mufakat.connect(node, middleware=[Outcomes(on_end=lambda: ends.append(1))]) as client:
        queue, ends = client.queue(key), []
        queue.worker(processes=Processes(max_jobs=1), concurrency=1)(act)
        await queue.send_many([{"does": "linger"}] * 2)
        running = asyncio.create_task(client.run(stop=stop))
        await eventually(lambda: has_stats(queue, acknowledged_total=1))

        assert await has_stats(queue, ready=1, in_flight=0)
        stop.set()
        await running
    assert ends == [1]


@pytest.mark.long
async def test_run_ends_whenever_it_is_cancelled(node, key):
    """Regression: the task that replaces a killed child missed its cancellation."""
    for number in range(4):
        async with serving(node, f"{key}-{number}", child_jobs.in_task) as queue:
            for _ in range(number):
                await (await queue.submit(1)).result(timeout=WITHIN_SECONDS)

    assert not [each for each in asyncio.all_tasks() if "keeps a process" in each.get_name()]


@pytest.mark.long
async def test_run_leaves_no_process_and_no_descriptor(node, key):
    def leftovers():
        own = psutil.Process()
        return {each.pid for each in own.children()}, own.num_fds()

    found = []
    # The first run starts the resource tracker of `multiprocessing`.
    for _ in range(2):
        async with serving(node, key, concurrency=2, processes=Processes(max_jobs=1)) as queue:
            await result_of(queue)
        found.append(leftovers())

    assert found[1][0] <= found[0][0] and found[1][1] <= found[0][1]


@pytest.mark.long
async def test_failed_starts_drain_the_worker_and_use_no_attempt(node, key, monkeypatch):
    monkeypatch.setattr(pool, "RESTART_SECONDS", 0)
    async with mufakat.connect(node) as client:
        queue = client.queue(key)
        queue.worker(processes=Processes(max_jobs=1), concurrency=1)(act)
        running = asyncio.create_task(client.run(drain=0))
        await result_of(queue)
        monkeypatch.setattr(child.job_process, "main", bool)
        await queue.send_many([{"does": ""}] * 2)

        with pytest.raises(ChildProcessError, match="worker act cannot start: it has exited with the code 0"):
            await running
        assert (await queue.take(wait=WITHIN_SECONDS)).delivery == 1


# Registration


async def test_function_that_a_child_cannot_get_is_refused(nowhere):
    def nested(_): ...

    async with mufakat.connect(nowhere) as client:
        for function in (nested, lambda _: None):
            with pytest.raises(TypeError, match="at the top level of a module"):
                client.queue("q").worker(processes=True)(function)
        with pytest.raises(TypeError, match="`processes` is 4"):
            client.queue("q").worker(processes=4)(act)

        client.queue("q").worker(processes=True)(partial(print, file=threading.Lock()))
        with pytest.raises(TypeError, match="A child process cannot get the worker"):
            await client.run()


@pytest.mark.parametrize(("value", "error"), [(0, ValueError), (5e8, TypeError), (True, TypeError)])
def test_limits_are_positive_integers(value, error):
    for name in ("max_jobs", "max_bytes"):
        with pytest.raises(error, match=name):
            Processes(**{name: value})


@simulated
async def test_simulated_cluster_runs_the_jobs_in_threads(cluster, mk):
    mk.queue("q").worker(processes=True)(act)
    async with concurrently(mk.run()):
        assert await result_of(mk.queue("q")) == os.getpid()
