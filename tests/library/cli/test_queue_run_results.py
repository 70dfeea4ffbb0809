"""Tests that `mufakat queue run` stores the output of a command as the result of a kept job."""

import subprocess

import pytest

import mufakat.sync
from tests.library import interpreters

pytestmark = pytest.mark.long


def run(node, *words, **options):
    return interpreters.run(["mufakat", "queue", "run", "--node", node, "--idle", "0", *words], **options)


def test_output_is_shown_and_stored(node, key):
    scripts = ["echo one; echo two; echo noise >&2", "true", "yes | head -c 2000000", "echo ${_MUFAKAT_OUTPUT-unset}"]
    with mufakat.sync.connect(node) as mk:
        lines, silent, large, clean = map(mk.queue(key).submit, scripts)

        done = run(node, key, "--", "sh")

        assert (0, "one\ntwo\n" + "y\n" * 1_000_000 + "unset\n") == (done.returncode, done.stdout)
        assert ["one\ntwo", "", "unset"] == [each.result() for each in (lines, silent, clean)]
        with pytest.raises(mufakat.ResultMissing, match="more than 1048576 bytes"):
            large.result()


def test_job_ends_although_a_process_outlives_the_command(node, key):
    """That process ends when it writes to the closed pipe."""
    with mufakat.sync.connect(node) as mk:
        job = mk.queue(key).submit(b"text\n")

        done = run(node, "--raw", key, "--", "sh", "-c", "cat; yes 2>&- &", stdout=subprocess.DEVNULL)

        assert 0 == done.returncode, done.stderr
        assert (status := job.status()).result_missing or status.result.startswith(b"text\n")


def test_raw_output_is_stored_as_bytes(node, key):
    with mufakat.sync.connect(node) as mk:
        job = mk.queue(key).submit(b"text\n")

        done = run(node, "--raw", key, "--", "cat")

        assert (0, "") == (done.returncode, done.stderr)
        assert b"text\n" == job.result()


def test_missing_command_stops_the_worker(node, key):
    with mufakat.sync.connect(node) as mk:
        job = mk.queue(key).submit(1)

        done = run(node, key, "--", "./no-such-command")

        assert done.returncode != 0 and "no-such-command" in done.stderr
        assert not job.status().has_ended


def test_kept_job_gets_the_same_environment_and_leaves_the_output_alone(node, key, monkeypatch):
    """A shell would drop this variable. One guard runs all three commands."""
    monkeypatch.setenv("log.level", "debug")
    with mufakat.sync.connect(node) as mk:
        first, _, last = mk.queue(key).submit(1), mk.queue(key).send(2), mk.queue(key).submit(3)

        done = run(node, key, "--", "printenv", "log.level")

        assert ("debug\n" * 3, "debug", "debug") == (done.stdout, first.result(timeout=0), last.result(timeout=0))
