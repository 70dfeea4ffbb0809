"""Tests `mufakat worker`."""

import signal
import sys
import textwrap

import pytest
from click.testing import CliRunner

import mufakat.sync
from mufakat._working.run import DRAIN_SECONDS
from mufakat_cli import worker
from tests.cluster.tools import wait_until
from tests.library.adapters import Process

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

    yield invoke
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
    def wait_for(text):
        wait_until(lambda: text in process.output(), timeout_seconds=60)

    write_jobs(tmp_path, node, key)
    words = ("worker", "app.jobs:client", "--reload")
    with mufakat.sync.connect(node) as client, Process(tmp_path, "mufakat", *words) as process:
        client.queue(key).send(1)
        wait_for("began 1")
        write_jobs(tmp_path, node, key, more="(")
        wait_for("starts again when a file changes")
        write_jobs(tmp_path, node, key, more="print('mended')")
        client.queue(key).send(0.3)
        wait_for("began 0.3")
        process.stop()

        assert (process.wait(30), client.queue(key).stats()["acknowledged_total"]) == (143, 2)
    assert [process.output().count(each) for each in ("began 1", "SyntaxError", "mended", "atexit")] == [1, 1, 1, 2]


@pytest.mark.long
def test_reload_ends_if_its_arguments_are_wrong(tmp_path):
    with Process(tmp_path, "mufakat", "worker", "no_such:client", "--reload") as process:
        assert process.wait(60) == 2
