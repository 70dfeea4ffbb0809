"""Tests that the SIGTERM handling of `run` fits into the program around it."""

import asyncio
import shutil
import signal
import subprocess
import sys
import textwrap
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import mufakat.sync
from mufakat._runtime import signal_copies
from tests.cluster.tools import wait_until
from tests.library.adapters import Process
from tests.library.scripted import concurrently, scripted

#: The start of each test program.
PROGRAM = """
import asyncio, multiprocessing, os, signal, sys, threading, time
import atexit, mufakat, mufakat.sync
from mufakat._working import sigterm

NODE, QUEUE = sys.argv[1:]
atexit.register(print, "atexit")
"""
AS_PROCESS_1 = ("unshare", "--pid", "--fork")


@pytest.fixture
def started(node, key, tmp_path):
    """Returns a function that sends messages and starts a program."""

    def start(text, *, before=(), first="", messages=1):
        (tmp_path / "worker.py").write_text(first + PROGRAM + textwrap.dedent(text))
        with mufakat.sync.connect(node) as client:
            client.queue(key).send_many(range(1, messages + 1))
        # A fork has already imported the library.
        return Process(
            tmp_path, *before, sys.executable if before or first else "python", "-u", "worker.py", node, key
        )

    return start


async def test_handler_is_installed_only_while_workers_run_and_never_replaces_that_of_the_program():
    def own(*_): ...

    async with scripted() as (client, node):
        client.queue("q").worker(print)
        try:
            async with concurrently(client.run()):
                await node.wait_asked("queue.consume")
                assert callable(signal.getsignal(signal.SIGTERM))
            assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL

            for count in (2, 3):
                async with concurrently(client.run()):
                    await node.wait_asked("queue.consume", count)
                    # The first run gets the program's handler while it runs, and the second before it starts.
                    assert (signal.signal(signal.SIGTERM, own) is own) == (count == 3)
                assert signal.getsignal(signal.SIGTERM) is own
        finally:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)


def test_signals_of_one_kind_count_once_per_moment(monkeypatch):
    copies = signal_copies.SignalCopies()

    def is_copy(moments, number=signal.SIGTERM):
        with monkeypatch.context() as patch:
            patch.setattr("time.monotonic", lambda: moments * signal_copies.COPY_SECONDS)
            return copies.is_copy(number)

    assert [is_copy(each) for each in (0, 0, 0.9, 1.1, 1.2)] == [False, True, True, False, True]
    assert not is_copy(1.2, signal.SIGINT)


@pytest.mark.parametrize(
    ("handler", "stop", "warnings"), [(print, None, 1), (print, asyncio.Event, 0), (signal.SIG_DFL, None, 0)]
)
async def test_run_without_stop_warns_of_a_foreign_handler(caplog, handler, stop, warnings):
    async with scripted() as (client, node):
        client.queue("q").worker(print)
        signal.signal(signal.SIGTERM, handler)
        try:
            async with concurrently(client.run(stop=stop and stop())):
                await node.wait_asked("queue.consume")
        finally:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)

    assert caplog.text.count("will not drain after SIGTERM, because the program already handles") == warnings


@pytest.mark.parametrize(("stop", "warnings"), [(None, 1), (threading.Event(), 0)])
def test_run_without_stop_warns_outside_the_main_thread(caplog, nowhere, stop, warnings):
    with mufakat.sync.connect(nowhere, timeout=0.05) as client, ThreadPoolExecutor() as pool:
        client.queue("q").worker(print)

        assert isinstance(pool.submit(client.run, stop=stop).exception(), mufakat.Unavailable)

    assert caplog.text.count("will not drain after SIGTERM, because it is not in the main thread") == warnings


@pytest.mark.long
def test_sync_run_still_waits_for_its_threads_after_a_copy_of_ctrl_c(started):
    text = """
        from mufakat._working import local_caller
        import logging

        mk, is_waiting, local_caller.WAIT_NOTICE_SECONDS = mufakat.sync.connect(NODE), threading.Event(), 0.01
        logging.getLogger("mufakat").addFilter(lambda _: is_waiting.set())
        signal.signal(signal.SIGINT, signal.default_int_handler)

        @mk.queue(QUEUE).worker
        def job(_):
            os.kill(os.getpid(), signal.SIGINT)
            is_waiting.wait()
            os.kill(os.getpid(), signal.SIGINT)
            time.sleep(0.3)
            print("finished")

        try:
            mk.run()
        except KeyboardInterrupt:
            print("interrupted", signal.getsignal(signal.SIGINT) is signal.default_int_handler)
    """
    with started(text) as worker:
        assert worker.wait(30) == 0
    assert worker.output().splitlines() == ["finished", "interrupted True", "atexit"]


@pytest.mark.parametrize("drain", [-1, float("inf"), "8", None])
async def test_invalid_drain_time_is_rejected(drain):
    async with scripted() as (client, _):
        client.queue("q").worker(print)
        with pytest.raises((TypeError, ValueError), match="`drain`"):
            await asyncio.wait_for(client.run(drain=drain), 10)


@pytest.mark.long
def test_program_cleans_up_after_the_jobs_of_all_clients(started):
    text = """
        idle, busy = mufakat.connect(NODE), mufakat.connect(NODE)
        idle.queue(QUEUE + " idle").worker(print)

        @busy.queue(QUEUE).worker
        async def job(_):
            os.kill(os.getpid(), signal.SIGTERM)
            await asyncio.sleep(0.3)
            print("finished")

        async def work(client):
            try:
                await client.run()
            finally:
                print("finally")

        async def main():
            await asyncio.gather(work(idle), work(busy))

        asyncio.run(main())
    """
    with started(text) as worker:
        assert worker.wait(30) == 143
    assert worker.output().splitlines()[1:] == ["finished", "finally", "finally", "atexit"]


#: A leader as in the manual, in three forms, and a job that sends SIGTERM as soon as there is one.
LEADERS = """
    mk, threads, leads = mufakat.connect(NODE), mufakat.sync.connect(NODE), threading.Event()

    async def lead(client=mk):
        while True:
            async with client.lock(QUEUE, ttl=3_600).lead() as me:
                try:
                    leads.set()
                    await me.sleep_or_lost(3_600)
                finally:
                    await asyncio.sleep(0.05)
                    print("stepped down", holders())

    def lead_in_thread():
        while True:
            with threads.lock(QUEUE, ttl=3_600).lead() as me:
                leads.set()
                me.sleep_or_lost(3_600)
                time.sleep(0.05)
                print("stepped down", holders())

    def lead_in_loop():
        asyncio.run(lead(mufakat.connect(NODE)))

    def holders():
        return len(next(observer.lock(QUEUE).watch()))

    def job(_):
        leads.wait()
        os.kill(os.getpid(), signal.SIGTERM)

    def start(function, daemon):
        for _ in ("leader", "candidate"):
            threading.Thread(target=function, daemon=daemon).start()

    observer = mufakat.sync.connect(NODE)
    holders()
    for each in (mk, threads):
        each.queue(QUEUE).worker(job)

    async def beside():
        leading = asyncio.create_task(lead())
        await mk.run()

    async def siblings():
        async with asyncio.TaskGroup() as group:
            group.create_task(lead())
            group.create_task(mk.run())

    async def gathered():
        await asyncio.gather(lead(), mk.run())

    async def inside():
        async with mk.lock(QUEUE, ttl=3_600).lead():
            try:
                leads.set()
                await mk.run()
            finally:
                print("stepped down", holders())

    async def closing(work):
        async with mk:
            await work()
"""
PROGRAMS = {
    "task": "asyncio.run(beside())",
    "task-closed": "asyncio.run(closing(beside))",
    "group": "asyncio.run(siblings())",
    "group-closed": "asyncio.run(closing(siblings))",
    "gather": "asyncio.run(gathered())",
    "gather-closed": "asyncio.run(closing(gathered))",
    "around": "asyncio.run(inside())",
    "uvloop": "import uvloop; uvloop.run(closing(siblings))",
    "thread": "start(lead_in_thread, False); threads.run()",
    "daemon": "start(lead_in_thread, True); threads.run()",
    "daemon-closed": "start(lead_in_thread, True)\nwith threads: threads.run()",
    "loop": "start(lead_in_loop, False); asyncio.run(mk.run())",
    "daemon-loop": "start(lead_in_loop, True); threads.run()",
}


@pytest.mark.long
@pytest.mark.nightly_except("task-closed", "group", "gather", "around", "thread", "daemon-loop")
@pytest.mark.parametrize("program", PROGRAMS)
def test_leader_keeps_its_lock_until_its_block_ends_and_then_frees_it(started, node, key, program):
    with started(textwrap.dedent(LEADERS) + PROGRAMS[program]) as worker:
        assert worker.wait(30) == 143

    assert [each for each in worker.output().splitlines() if "is stopping" not in each] == [
        "stepped down 1",
        "atexit",
    ]
    with mufakat.sync.connect(node) as client:
        assert client.lock(key, wait=0).acquire().release()


@pytest.mark.long
@pytest.mark.parametrize("ttl", [1, 3_600])
def test_lock_and_message_of_a_stuck_thread_move_only_after_the_process_has_ended(started, node, key, ttl):
    """The cleanup lasts longer than the short TTL. The long one would keep the next job from its lock."""
    text = f"""
        mk = mufakat.sync.connect(NODE)

        @mk.queue(QUEUE).worker
        def job(_):
            with mk.lock(QUEUE, ttl={ttl}):
                os.kill(os.getpid(), signal.SIGTERM)
                time.sleep(1_000)

        try:
            with mk:
                mk.run(drain=0)
        finally:
            print("finally")
            time.sleep(1_000)
    """
    with mufakat.sync.connect(node) as client, started(text) as worker, ThreadPoolExecutor() as pool:
        wait_until(lambda: "is stopping" in worker.output())
        locked = pool.submit(lambda: (client.lock(key, wait=30).acquire().release(), worker.output()))
        message, output = client.queue(key).take(wait=30), worker.output()

        assert "the program has not exited 5 s after" in output and "finally" in output
        assert (locked.result(), message.delivery, worker.wait(30)) == ((True, output), 1, 143)


@pytest.mark.long
def test_greenlets_drain_and_step_down(started, node, key):
    text = """
        mk, leads = mufakat.sync.connect(NODE), threading.Event()

        def lead():
            while True:
                with mk.lock(QUEUE, ttl=3_600).lead() as me:
                    leads.set()
                    me.sleep_or_lost(3_600)

        @mk.queue(QUEUE).worker
        def job(_):
            leads.wait()
            os.kill(os.getpid(), signal.SIGTERM)
            time.sleep(0.2)
            print("finished")

        threading.Thread(target=lead).start()
        with mk:
            mk.run(stop=threading.Event())
    """
    with started(text, first="import gevent.monkey; gevent.monkey.patch_all()") as worker:
        assert worker.wait(30) == 143

    assert worker.output().splitlines()[1:] == ["finished", "atexit"]
    with mufakat.sync.connect(node) as client:
        assert client.lock(key, wait=0).acquire().release()


@pytest.mark.long
def test_run_in_another_thread_drains_too(started):
    text = """
        idle, busy = mufakat.sync.connect(NODE), mufakat.sync.connect(NODE)
        idle.queue(QUEUE + " idle").worker(print)

        @busy.queue(QUEUE).worker
        def job(_):
            while signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
                time.sleep(0.01)
            os.kill(os.getpid(), signal.SIGTERM)
            time.sleep(0.3)
            print("finished")

        threading.Thread(target=busy.run, kwargs={"stop": threading.Event()}).start()
        try:
            idle.run()
        except SystemExit as error:
            print("exit", error.code)
            idle.run()
    """
    with started(text) as worker:
        assert worker.wait(30) == 143
    assert worker.output().splitlines()[1:] == ["finished", "exit 143", "atexit"]


@pytest.mark.long
def test_messages_are_settled_although_a_job_blocks_the_event_loop(started, node, key):
    """Both jobs wake up in the same iteration of the loop, so the loop never sends the ack of the first."""
    text = """
        mk, both = mufakat.connect(NODE), asyncio.Event()

        @mk.queue(QUEUE).worker
        async def job(number):
            if number == 2:
                asyncio.get_running_loop().call_soon(both.set)
            await both.wait()
            if number == 2:
                os.kill(os.getpid(), signal.SIGTERM)
                time.sleep(1_000)

        sigterm.EXIT_SECONDS = 0.1
        asyncio.run(mk.run(drain=0))
    """
    with mufakat.sync.connect(node) as client, started(text, messages=2) as worker:
        assert worker.wait(30) == 143

        message = client.queue(key).take(wait=20)
        assert (message.payload, message.delivery, client.queue(key).stats()["acknowledged_total"]) == (2, 1, 1)


@pytest.mark.long
def test_thread_that_finishes_beside_a_blocked_event_loop_is_acknowledged(started, node, key):
    text = """
        mk, is_blocked = mufakat.connect(NODE), threading.Event()

        @mk.queue(QUEUE).worker
        def job(number):
            if number == 2:
                return block()
            began.set()
            is_blocked.wait()

        async def block():
            began.wait()
            is_blocked.set()
            os.kill(os.getpid(), signal.SIGTERM)
            time.sleep(1_000)

        began, sigterm.EXIT_SECONDS = threading.Event(), 0.1
        asyncio.run(mk.run(drain=0.5))
    """
    with mufakat.sync.connect(node) as client, started(text, messages=2) as worker:
        assert worker.wait(30) == 143

        assert (client.queue(key).take(wait=20).payload, client.queue(key).stats()["acknowledged_total"]) == (2, 1)


@pytest.mark.long
def test_job_that_turns_its_cancellation_into_an_error_uses_no_attempt(started, node, key):
    text = """
        mk = mufakat.connect(NODE)

        @mk.queue(QUEUE).worker(retry=mufakat.Backoff(max_attempts=1))
        async def job(_):
            try:
                os.kill(os.getpid(), signal.SIGTERM)
                await asyncio.sleep(1_000)
            except BaseException as error:
                raise RuntimeError("wrapped") from error

        asyncio.run(mk.run(drain=0))
    """
    with mufakat.sync.connect(node) as client, started(text) as worker:
        assert worker.wait(30) == 143

        assert client.queue(key).take(wait=20).delivery == 1


@pytest.mark.long
def test_forked_child_of_a_job_can_be_terminated(started):
    text = """
        mk = mufakat.sync.connect(NODE)

        @mk.queue(QUEUE).worker
        def job(_):
            children = [multiprocessing.get_context("fork").Process(target=time.sleep, args=(1_000,)) for _ in "abc"]
            for child in children:
                child.start()
                child.terminate()
                child.join()
            print("children", {child.exitcode for child in children}, signal.pthread_sigmask(signal.SIG_BLOCK, ()))

        mk.run()
    """
    with started(text) as worker:
        wait_until(lambda: "children {-15} set()" in worker.output())


@pytest.mark.long
def test_process_1_exits_with_code_143(started):
    """The kernel ignores the default action of SIGTERM for the main process of a container."""
    if not shutil.which("unshare") or subprocess.run([*AS_PROCESS_1, "true"], capture_output=True).returncode:
        pytest.skip("this user cannot create a PID namespace")
    text = """
        mk = mufakat.sync.connect(NODE)

        @mk.queue(QUEUE).worker
        def job(_):
            os.kill(os.getpid(), signal.SIGTERM)
            print(f"finished as {os.getpid()}")

        mk.run()
    """
    with started(text, before=(shutil.which("unshare"), *AS_PROCESS_1[1:])) as worker:
        assert worker.wait(30) == 143
    assert "finished as 1" in worker.output()
