"""Tests whole programs whose workers have `processes`, and threads that outlast a drain."""

import json
import os
import re
import signal
import sys
import textwrap
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

import mufakat.sync
from tests.cluster.tools import wait_until
from tests.helpers import WITHIN_SECONDS
from tests.library.adapters import MUFAKAT, Process, is_alive

pytestmark = pytest.mark.long

START = """
import asyncio, ctypes, logging, os, sys, threading, time
from pathlib import Path
import child_jobs, mufakat, mufakat.sync

NODE, QUEUE = os.environ["NODE"], os.environ["QUEUE"]
mk = mufakat.sync.connect(NODE)
"""
HANGING = """
    @mk.queue(QUEUE).worker(processes=True, concurrency=1)
    def job(_):
        child_jobs.hang(Path("pids"))
"""


@pytest.fixture
def queue(node, key):
    with mufakat.sync.connect(node) as client:
        yield client.queue(key)


@pytest.fixture
def start(node, key, tmp_path):
    def start(*texts, first="", command=(sys.executable, "jobs.py")):
        (tmp_path / "child_jobs.py").write_text(Path(__file__).with_name("child_jobs.py").read_text())
        (tmp_path / "jobs.py").write_text(first + START + "".join(map(textwrap.dedent, texts)))
        return Process(tmp_path, *command, environ={"NODE": node, "QUEUE": key})

    return start


def family_of(pid):
    """Returns the parent of this child, and all descendants of that parent."""
    parent = psutil.Process(pid).parent()
    return [each.pid for each in (parent, *parent.children(recursive=True))]


@pytest.mark.parametrize("end", ["SIGKILL", "second SIGTERM", "Ctrl-C", "exit of the main thread"])
def test_children_never_outlive_their_parent(start, queue, tmp_path, end):
    main = """
        if __name__ == "__main__":
            threading.Thread(target=mk.run, daemon=True).start()
            while not Path("go").exists():
                time.sleep(0.01)
    """
    queue.send(1)
    is_main = end == "exit of the main thread"
    command = (sys.executable, "jobs.py") if is_main else (MUFAKAT, "worker", "jobs:mk", "--drain=600")
    with start(HANGING, main, command=command) as worker:
        wait_until((tmp_path / "pids").exists)
        family = family_of(int((tmp_path / "pids").read_text().split()[0]))

        def has_ended():
            if is_main:
                (tmp_path / "go").touch()
            else:
                worker.stop({"SIGKILL": signal.SIGKILL, "Ctrl-C": signal.SIGINT}.get(end, signal.SIGTERM))
            return not is_alive(family[0])

        wait_until(has_ended)

        wait_until(lambda: not any(map(is_alive, family)))


def test_sigterm_for_all_processes_drains(start, queue, tmp_path):
    """systemd signals each process of a service."""
    text = """
        import atexit
        atexit.register(lambda: print("exit of", os.getpid()))
        mk.queue(QUEUE).worker(processes=True, concurrency=1)(child_jobs.act)
        if __name__ == "__main__":
            mk.run(drain=600)
    """
    with start(text) as worker:
        pid = queue.submit({"does": ""}).result(timeout=WITHIN_SECONDS)
        job = queue.submit({"does": "progress", "file": "go"})
        wait_until(lambda: job.status().progress)
        for each in family_of(pid):
            os.kill(each, signal.SIGTERM)
        wait_until(lambda: "is stopping" in worker.output())
        (tmp_path / "go").touch()

        assert (worker.wait(WITHIN_SECONDS), job.result(timeout=0)) == (143, pid)
    assert f"exit of {pid}" in worker.output() and "Traceback" not in worker.output()


def test_worker_and_its_type_may_be_in_the_main_module(start, queue):
    text = """
        from dataclasses import dataclass

        @dataclass
        class Page:
            number: int

        @mk.queue(QUEUE).worker(processes=True, concurrency=1)
        def scan(page: Page):
            logging.getLogger("shop").info("scanning %s", page)
            return mk.queue(QUEUE).stats()["in_flight"]

        if __name__ == "__main__":
            logging.basicConfig(level=logging.INFO, format="%(name)s says %(message)s")
            mk.run()
    """
    with start(text) as worker:
        assert queue.submit({"number": 3}).result(timeout=WITHIN_SECONDS) == 1

    assert worker.output() == "shop says scanning Page(number=3)\n"


def test_run_at_import_is_refused_before_any_delivery(start, queue):
    queue.send(1)
    with start(HANGING, "mk.run()") as worker:
        assert worker.wait(WITHIN_SECONDS) == 1

    assert 'Call it only under `if __name__ == "__main__":`' in worker.output()
    assert "ChildProcessError: A child process of the worker job cannot start" in worker.output()
    assert queue.take().delivery == 1


def test_child_imports_the_module_of_the_command_and_gets_a_generic_model(start, queue, tmp_path):
    (tmp_path / "tasks.py").write_text(
        textwrap.dedent("""
        import os, sys
        from pydantic import BaseModel

        assert "jobs" in sys.modules, "`django.setup()` has not run"

        class Event[Body](BaseModel):
            body: Body

        def job(event: Event[int]):
            return event.body + 1
        """)
    )
    text = """
        import tasks
        mk.queue(QUEUE).worker(processes=True, concurrency=1)(tasks.job)
    """
    with start(text, command=(MUFAKAT, "worker", "jobs:mk")):
        assert queue.submit({"body": 1}).result(timeout=WITHIN_SECONDS) == 2


def test_crash_is_noticed_although_another_process_has_the_socket(start, queue):
    text = """
        mk.queue(QUEUE).worker(processes=True, concurrency=1, retry=mufakat.Backoff(max_attempts=1))(child_jobs.act)
        if __name__ == "__main__":
            mk.run()
        else:
            os.system("sleep 600 &")
    """
    with start(text), pytest.raises(mufakat.JobFailed, match="has exited with the code 3"):
        queue.submit({"does": "quit"}).result(timeout=WITHIN_SECONDS)


def test_gevent_is_refused(start):
    with start(HANGING, "mk.run()", first="from gevent import monkey; monkey.patch_all()") as worker:
        assert worker.wait(WITHIN_SECONDS) == 1

    assert "RuntimeError: The worker job has `processes`, which gevent cannot start" in worker.output()


def test_trace_continues_in_the_child_which_exports_it_at_its_exit(start, queue, tmp_path):
    text = """
        from mufakat.opentelemetry import Tracing
        from opentelemetry import trace
        from opentelemetry.sdk.trace import TracerProvider, export

        as_line = lambda span: span.to_json(None) + "\\n"
        exporter = export.ConsoleSpanExporter(out=open("spans", "a"), formatter=as_line)
        trace.set_tracer_provider(provider := TracerProvider())
        provider.add_span_processor(export.BatchSpanProcessor(exporter, schedule_delay_millis=600_000))
        mk = mufakat.sync.connect(NODE, middleware=[Tracing()])

        @mk.queue(QUEUE).worker(processes=True, concurrency=1)
        def job(_):
            with trace.get_tracer("shop").start_as_current_span("inside"):
                mk.queue(f"{QUEUE}-next").send(1)
    """
    with start(text, command=(MUFAKAT, "worker", "jobs:mk")) as worker:
        queue.submit(1).result(timeout=WITHIN_SECONDS)
        worker.stop()
        worker.wait(WITHIN_SECONDS)

    spans = {each["name"].split()[0]: each for each in map(json.loads, (tmp_path / "spans").read_text().splitlines())}
    ids = [spans[name]["context"]["span_id"] for name in ("process", "inside")]
    assert [spans[name]["parent_id"] for name in ("inside", "send")] == ids


@pytest.mark.parametrize("processes", [True, False])
def test_job_that_holds_the_gil_needs_a_process(start, queue, processes):
    text = f"""
        @mk.queue(QUEUE).worker(processes={processes}, concurrency=1)
        def solve(_):
            ctypes.PyDLL(None).sleep(2)
    """
    queue.configure(visibility=1, max_deliveries=1)
    job = queue.submit(1)
    with start(text, command=(MUFAKAT, "worker", "jobs:mk")) as worker:
        with suppress(mufakat.JobFailed):
            job.result(timeout=WITHIN_SECONDS)

        assert job.status().state == ("done" if processes else "dead")
        wait_until(lambda: processes or re.search(r"could run for \d.* `processes=True`", worker.output()))


def test_thread_keeps_its_place_until_its_process_has_ended(start, queue, tmp_path):
    text = """
        from mufakat._working import sigterm
        sigterm.EXIT_SECONDS = 1.5

        @mk.queue(QUEUE, visibility=0.9).worker(concurrency=1)
        def job(_):
            Path("pid").write_text(str(os.getpid()))
            time.sleep(600)

        try:
            with mk:
                mk.run(drain=0)
        finally:
            time.sleep(600)
    """
    queue.configure(concurrency=1)
    queue.send_many(["first", "second"])
    with start(text) as worker:
        pid = int(wait_until(lambda: (tmp_path / "pid").exists() and (tmp_path / "pid").read_text()))
        worker.stop()

        with queue.take(wait=WITHIN_SECONDS) as message:
            assert not is_alive(pid)
        with queue.take(wait=WITHIN_SECONDS) as other:
            assert {(each.payload, each.delivery) for each in (message, other)} == {("first", 1), ("second", 1)}
