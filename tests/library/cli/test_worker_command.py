"""Tests `mufakat worker`."""

import os
import shutil
import signal
import sys
import textwrap
import time

import pytest
from click.testing import CliRunner

import mufakat.sync
from mufakat._runtime.signal_copies import COPY_SECONDS
from mufakat._working.run import DRAIN_SECONDS
from mufakat_cli import worker
from tests.cluster.tools import wait_until
from tests.library.adapters import MUFAKAT, Process
from tests.library.cli.lock_process import is_gone

JOBS = """
import atexit, logging, os, time
import mufakat, mufakat.sync

client = {connect}({node!r})
atexit.register(print, "atexit")

@client.queue({key!r}).worker(concurrency=2)
def mail(seconds):
    logging.getLogger("app").info("began %s", seconds)
    time.sleep(seconds)

client.queue({key!r} + "-other").worker(print)
"""


@pytest.fixture
def invoke(tmp_path, monkeypatch, nowhere):
    """Returns a function that runs the command in this process, beside a module `some_jobs` with the given text."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setattr("logging.basicConfig", lambda **_: None)

    def invoke(text, *words):
        start = f"import mufakat\nmk = mufakat.connect({nowhere!r}, timeout=0.05)\n"
        (tmp_path / "some_jobs.py").write_text(start + textwrap.dedent(text))
        return CliRunner().invoke(worker.command, words)

    on_interrupt = signal.getsignal(signal.SIGINT)
    yield invoke
    signal.signal(signal.SIGINT, on_interrupt)
    sys.modules.pop("some_jobs", None)


@pytest.mark.parametrize(
    ("text", "words", "code", "expected"),
    [
        ("", "some_jobs", 2, "is not MODULE:CLIENT"),
        ("", "app/jobs.py:mk", 2, "write app.jobs:client"),
        ("", "no_such.jobs:mk", 2, "There is no module `no_such`. Run this command in the folder"),
        ("", "some_jobs:client", 2, "has no variable `client`. Did you mean some_jobs:mk?"),
        ("del mk", "some_jobs:mufakat", 2, "of type module, and not a client. Assign `mufakat.connect(...)`"),
        ("", "some_jobs:mk", 2, "has no workers"),
        ("import some", "some_jobs:mk", 1, "ModuleNotFoundError: No module named 'some'"),
        ("open('no file')", "some_jobs:mk", 1, 'some_jobs.py", line 3'),
        ("mk.queue('a').worker(print)", "some_jobs:mk --queues a,b", 2, "takes 'b'. Choose --queues from: 'a'."),
        ("mk.queue('a').worker(print)", "some_jobs:mk --queues a,", 2, "empty name"),
        ("mk.queue('a').worker(print)", "some_jobs:mk --drain -1", 2, "--drain"),
        ("mk.queue('a').worker(print)", "some_jobs:mk", 4, "127.0.0.1"),
    ],
)
def test_mistake_gets_a_clear_error(invoke, text, words, code, expected):
    result = invoke(text, *words.split())

    assert (result.exit_code, "Traceback" in result.output) == (code, code == 1)
    assert expected in result.output


def test_reload_names_its_missing_package(invoke, monkeypatch):
    monkeypatch.setitem(sys.modules, "watchfiles", None)

    assert "pip install watchfiles" in invoke("", "some_jobs:mk", "--reload").output


def test_default_drain_time_is_that_of_the_library():
    assert worker.DRAIN_SECONDS == DRAIN_SECONDS


def test_queues_limits_lists_and_prefixes(nowhere):
    client = mufakat.connect(nowhere)
    client.queues(["high", "middle", "low"], strict=True).worker(print)
    client.queues(prefix="hook.").worker(print)
    client.queue("hook.dead").worker(print)
    client.queue("other").worker(print)

    limited = worker.limited_to(["low", "hook.7", "hook.dead", "high"], client.workers)

    assert [each.source.fields for each in limited] == [
        {"queues": ("high", "low"), "strict": True},
        {"queue": "hook.7"},
        {"queue": "hook.dead"},
    ]


def write_jobs(folder, node, key, connect="mufakat.connect", more=""):
    (folder / "app").mkdir(exist_ok=True)
    (folder / "app" / "jobs.py").write_text(JOBS.format(connect=connect, node=node, key=key) + more)


@pytest.mark.long
@pytest.mark.parametrize(
    ("connect", "how", "code"),
    [("mufakat.connect", signal.SIGTERM, 143), ("mufakat.sync.connect", signal.SIGINT, 130)],
)
def test_worker_serves_its_queues_logs_and_stops(node, key, tmp_path, connect, how, code):
    write_jobs(tmp_path, node, key, connect)
    words = ("worker", "app.jobs:client", "--queues", key, "--drain", "1m")
    with mufakat.sync.connect(node) as client, Process(tmp_path, "mufakat", *words) as process:
        client.queue(key + "-other").send("not served")
        client.queue(key).send(0.3)
        wait_until(lambda: "INFO app: began 0.3" in process.output(), timeout_seconds=60)
        process.stop(how)

        assert (process.wait(30), client.queue(key).stats()["acknowledged_total"]) == (code, 1)
    lines = [each for each in process.output().splitlines() if each and " WARNING " not in each]
    assert (lines[0], lines[2:]) == (f"mail serves {key!r}, 2 at a time", ["atexit"])


@pytest.mark.long
def test_reload_drains_survives_a_broken_module_and_passes_sigterm_on(node, key, tmp_path):
    write_jobs(tmp_path, node, key)
    words = ("worker", "app.jobs:client", "--reload")
    with mufakat.sync.connect(node) as client, Process(tmp_path, "mufakat", *words) as process:
        client.queue(key).send(1)
        wait_for(process, "began 1")
        write_jobs(tmp_path, node, key, more="(")
        wait_for(process, "starts again when a file changes")
        write_jobs(tmp_path, node, key, more="print('mended')")
        client.queue(key).send(0.3)
        wait_for(process, "began 0.3")
        process.stop()

        assert (process.wait(30), client.queue(key).stats()["acknowledged_total"]) == (143, 2)
    assert [process.output().count(each) for each in ("began 1", "SyntaxError", "mended", "atexit")] == [1, 1, 1, 2]


@pytest.mark.long
def test_reload_ends_if_its_arguments_are_wrong(tmp_path):
    with Process(tmp_path, "mufakat", "worker", "no_such:client", "--reload") as process:
        assert process.wait(60) == 2


# Signals and logging

#: A job that fails, or runs until the file `finish` exists. It first calls `in_job`, which a test may replace.
WAITING = """
import asyncio, atexit, logging.config, multiprocessing, os, signal, sys, time
import mufakat, mufakat.sync

client = {connect}({node!r})
atexit.register(print, "atexit")

def in_job(): ...

def wait(payload):
    print("began", os.getpid(), flush=True)
    if payload == "fail":
        raise OSError("no route")
    while not os.path.exists("finish"):
        time.sleep(0.01)
    print("finished", flush=True)

async def job(payload):
    in_job()
    await asyncio.to_thread(wait, payload)

client.queue({key!r}).worker({function})
"""
TRACER = """
def install():
    def flush(number, frame):
        print("flushed", flush=True)
        {action}

    earlier = signal.signal(signal.SIGTERM, flush)
    assert signal.getsignal(signal.SIGTERM) is flush
"""
#: What the handler of a tracer does after its own work.
ACTIONS = {
    "resends": "signal.signal(number, signal.SIG_DFL); time.sleep(1.1); os.kill(os.getpid(), number)",
    "chains": "earlier(number, frame) if callable(earlier) else sys.exit(0)",
    "raises": "raise OSError('no collector')",
    "hangs": "time.sleep(1_000)",
}


@pytest.fixture
def queue(node, key):
    with mufakat.sync.connect(node) as client:
        yield client.queue(key)


@pytest.fixture
def start(node, key, queue, tmp_path):
    """Returns a function that sends a message, and starts the command with `WAITING` and further text."""

    def start(more="", *words, payload="wait", connect="mufakat.connect", function="job", program=("mufakat",)):
        text = WAITING.format(connect=connect, node=node, key=key, function=function)
        (tmp_path / "jobs.py").write_text(text + textwrap.dedent(more))
        queue.send(payload)
        return Process(tmp_path, *program, "worker", "jobs:client", "--drain", "1h", *words)

    return start


def wait_for(process, text, count=1):
    wait_until(lambda: process.output().count(text) >= count, timeout_seconds=60)


def finish(process):
    (process.log.parent / "finish").touch()
    return process.wait(30)


@pytest.mark.long
@pytest.mark.nightly_except("resends-install()", "chains-in_job = install", "raises-install()")
@pytest.mark.parametrize("when", ["install()", "in_job = install"])
@pytest.mark.parametrize("action", ACTIONS)
def test_foreign_sigterm_handler_is_called_after_the_drain(start, queue, action, when):
    with start(TRACER.format(action=ACTIONS[action]) + when) as process:
        wait_for(process, "began")
        process.stop()
        wait_for(process, "is stopping")

        assert (finish(process), queue.stats()["acknowledged_total"]) == (143, 1)
    steps = [each for each in process.output().splitlines() if each in ("finished", "flushed", "atexit")]
    assert steps == ["finished", "flushed"] + ["atexit"] * (action != "hangs")
    assert ("OSError: no collector" in process.output()) == (action == "raises")


@pytest.mark.long
def test_forked_child_of_a_job_has_the_handlers_of_the_application(start):
    text = """
        signal.signal(signal.SIGTERM, lambda *_: os._exit(7))

        def terminate(handler):
            if handler is not None:
                signal.signal(signal.SIGTERM, handler)
            signal.raise_signal(signal.SIGTERM)

        def in_job():
            for handler in (None, signal.SIG_DFL):
                child = multiprocessing.get_context("fork").Process(target=terminate, args=(handler,))
                child.start()
                child.join()
                print("child", child.exitcode, signal.pthread_sigmask(signal.SIG_BLOCK, ()))
    """
    with start(text) as process:
        wait_for(process, "began")

    assert "child 7 set()\nchild -15 set()\n" in process.output()


@pytest.mark.long
@pytest.mark.nightly_except("mufakat.connect-words0")
@pytest.mark.parametrize("words", [(), ("--reload",)])
@pytest.mark.parametrize("connect", ["mufakat.connect", "mufakat.sync.connect"])
def test_copy_of_ctrl_c_does_not_abandon_a_thread(start, queue, connect, words):
    text = "mufakat._working.local_caller.WAIT_NOTICE_SECONDS = 0.01"
    with start(text, *words, connect=connect, function="wait") as process:
        wait_for(process, "began")
        process.stop(signal.SIGINT)
        wait_for(process, "is stopping")
        process.stop(signal.SIGINT)
        # An abandoned thread would end with the process within this time.
        time.sleep(0.3)

        assert (finish(process), queue.stats()["acknowledged_total"]) == (130, 1)


@pytest.mark.long
@pytest.mark.nightly_except("pass-words0")
@pytest.mark.parametrize("words", [(), ("--reload",)])
@pytest.mark.parametrize("reaction", ["raise", "pass"])
def test_sigterm_during_the_import_exits_without_taking_a_message(start, queue, reaction, words):
    text = f"""
        try:
            print("importing", flush=True)
            time.sleep(1_000)
        except BaseException:
            {reaction}
    """
    with start(text, *words) as process:
        wait_for(process, "importing")
        process.stop()

        assert (process.wait(30), queue.stats()["delivered_total"]) == (143, 0)
    assert process.output().splitlines() == ["importing", "atexit"]


@pytest.mark.long
def test_sigterm_before_the_command_is_loaded_exits_with_143(start, queue):
    text = (
        "import signal; from mufakat_cli import commands, entry; choose = commands.choose\n"
        "commands.choose = lambda find: (signal.raise_signal(signal.SIGTERM), choose(find))[1]; entry.main()"
    )
    with start(program=("python", "-c", text)) as process:
        assert (process.wait(30), process.output(), queue.stats()["delivered_total"]) == (143, "", 0)


@pytest.mark.long
@pytest.mark.parametrize("when", ["configure()", "in_job = configure"])
def test_failure_is_logged_although_the_application_disables_existing_loggers(start, when):
    text = """
        def configure():
            handlers = {"console": {"class": "logging.StreamHandler"}}
            logging.config.dictConfig({"version": 1, "handlers": handlers, "root": {"handlers": ["console"]}})
    """
    with start(textwrap.dedent(text) + when, payload="fail") as process:
        wait_for(process, "OSError: no route")


@pytest.mark.long
def test_explicit_configuration_of_the_logger_is_respected(start, tmp_path):
    text = """
        handlers = {"file": {"class": "logging.FileHandler", "filename": "errors"}}
        loggers = {"mufakat": {"handlers": ["file"], "level": "ERROR"}}
        logging.config.dictConfig({"version": 1, "handlers": handlers, "loggers": loggers})
    """
    with start(text, payload="fail") as process:
        wait_for(process, "began")
        process.stop()
        assert process.wait(30) == 143

    errors = (tmp_path / "errors").read_text()
    assert ("no route" in errors, "is stopping" in errors, "no route" in process.output()) == (True, False, False)


@pytest.mark.long
def test_worker_drains_if_its_reloader_is_killed(start, queue, tmp_path):
    with start("", "--reload") as process:
        wait_for(process, "began")
        child = int(process.output().partition("began")[2])
        process.stop(signal.SIGKILL)
        wait_for(process, "is stopping")
        finish(process)

        wait_until(lambda: is_gone(child))
    assert queue.stats()["acknowledged_total"] == 1


@pytest.mark.long
def test_sigterm_for_the_group_during_a_restart_does_not_end_the_drain(start, queue, tmp_path):
    with start("", "--reload") as process:
        wait_for(process, "began")
        (tmp_path / "other.py").touch()
        wait_for(process, "is stopping")
        time.sleep(COPY_SECONDS)
        process.stop_group()

        assert (finish(process), queue.stats()["acknowledged_total"]) == (143, 1)
    assert process.output().count("serves") == 1


@pytest.mark.long
def test_reload_passes_a_second_sigterm_on(start):
    with start("", "--reload") as process:
        wait_for(process, "began")
        process.stop()
        wait_for(process, "is stopping")
        time.sleep(COPY_SECONDS)
        process.stop()

        assert process.wait(30) == 143


@pytest.mark.long
def test_reload_watches_all_folders_beside_an_unreadable_one(start, tmp_path):
    """The order of a folder's entries varies, so there are readable ones on both sides."""
    as_user = [shutil.which("setpriv"), "--bounding-set=-dac_override,-dac_read_search"] * (os.geteuid() == 0)
    if None in as_user:
        pytest.skip("root can read every folder, and `setpriv` is missing")
    names = ("a", "data/a", "data/database", "data/z", "z")
    for name in names:
        (tmp_path / name).mkdir(0 if name == "data/database" else 0o700, parents=True)
    (tmp_path / "finish").touch()

    with start("", "--reload", program=(*as_user, MUFAKAT)) as process:
        for count, name in enumerate((each for each in names if each != "data/database"), 1):
            wait_for(process, "serves", count)
            (tmp_path / name / "new.py").touch()
            wait_for(process, f"{name}/new.py has changed")
    (tmp_path / "data/database").rmdir()


def test_queues_keeps_a_schedule_whose_worker_is_left_out(nowhere):
    client = mufakat.connect(nowhere)
    hooks = client.queues(prefix="hook.").worker(print)
    client.queue("hook.dead").worker(print)
    for queue in ("hook.dead", "hook.7"):
        hooks.schedule(every=60, payload=1, queue=queue)

    limited = worker.limited_to(["hook.dead"], client.workers)

    assert ["hook.dead:print"] == [one.name for each in limited for one in each.schedules]
