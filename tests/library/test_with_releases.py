"""Tests the library of `FLOOR_RELEASE` with today's nodes, and today's library with that release's nodes."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

import mufakat
import mufakat.sync
from mufakat_cli.commands import DATA
from tests.helpers import WITHIN_SECONDS, eventually
from tests.library.scripted import concurrently
from tests.released import FLOOR_RELEASE
from tests.released.checkout import check_out, released_node

pytestmark = [pytest.mark.long, pytest.mark.cluster]

PROGRAM = """
import asyncio, sys, mufakat

async def main(address, key):
    runs, inside = [], []

    async def load(_):
        runs.append(1)
        await asyncio.sleep(0.2)
        if len(runs) == 1:
            raise KeyError
        return 7

    async def work():
        async with mk.lock(key, wait=None):
            inside.append(1)
            await mk.cache().incr(key + ":count")
            assert inside.pop() and not inside

    async with mufakat.connect(address) as mk:
        await asyncio.gather(*(work() for _ in range(5)))
        values = await asyncio.gather(*(mk.cache().get_or_set(key, load) for _ in range(5)), return_exceptions=True)
        await mk.queue(key).send("job")
        async with await mk.queue(key).take(wait=5) as message:
            print(values.count(7), len(runs), await mk.cache().get(key + ":count"), message.payload)
    print(mufakat.__file__)

asyncio.run(main(*sys.argv[1:]))
"""


@pytest.fixture(scope="module")
def old_node(tmp_path_factory):
    """The address of a node of the release. Each test must use its own names."""
    with released_node(FLOOR_RELEASE, tmp_path_factory.mktemp("release"), start_seconds_max=WITHIN_SECONDS) as node:
        yield f"http://127.0.0.1:{node.port}"


def run_program(address: str, key: str, **environ: str) -> Path:
    """Returns the file of the library that the program has used."""
    command = [sys.executable, "-c", PROGRAM, address, key]
    ran = subprocess.run(command, env=os.environ | environ, capture_output=True, text=True, timeout=60, check=False)
    assert ran.stdout.startswith("4 2 5 job\n"), ran.stderr
    return Path(ran.stdout.splitlines()[1])


def test_released_library_works_with_new_nodes(node, tmp_path):
    check_out(FLOOR_RELEASE, old := tmp_path / "old")

    assert run_program(node, "released-library", PYTHONPATH=str(old / "clients/python")).is_relative_to(old)


def test_new_library_works_with_released_nodes(old_node):
    assert run_program(old_node, "key") == Path(mufakat.__file__)


def test_snooze_and_hold_use_no_attempt_with_released_nodes(old_node):
    errors = [mufakat.Snooze(0), mufakat.Snooze(0.01), mufakat.Hold(0.01, "queue"), mufakat.Hold(0.01, "group")]
    with mufakat.sync.connect(old_node) as client:
        queue = client.queue("jobs")
        queue.configure(max_deliveries=1)
        assert ["cancelled"] == [*queue.cancel(queue.send("other job")).values()]
        queue.send("job", group="a")

        for error in (*errors, mufakat.Reject("gone")):
            with pytest.raises(type(error)), queue.take(wait=WITHIN_SECONDS) as message:
                assert (1, "a") == (message.delivery, message.group)
                raise error

        assert ["gone"] == [each.reason for each in queue.dead.list()]


def test_schedule_stays_with_its_queue_at_a_released_node(old_node):
    with mufakat.sync.connect(old_node, timeout=WITHIN_SECONDS) as mk:
        backups, reports = mk.queue("backups"), mk.queue("reports")
        backups.schedule("nightly", payload=1, every=3_600)

        with pytest.raises(mufakat.Refused, match="`backups` already has a schedule `nightly`"):
            reports.schedule("nightly", payload=1, every=3_600)
        for words in ("schedule nightly reports 1 --every 60", "unschedule nightly --queue reports"):
            assert CliRunner().invoke(DATA, f"queue {words} --nodes {old_node}").exit_code == 2

        assert [each.unschedule("nightly") for each in (reports, backups, backups)] == [False, True, False]


async def test_worker_with_a_declaration_warns_and_works_at_a_released_node(old_node, caplog):
    async with mufakat.connect(old_node) as mk:
        done = []
        mk.queue("declared").worker(lambda payload: done.append(payload)).schedule(cron="@daily", payload=1)

        async with concurrently(mk.run()):
            await eventually(lambda: "too old for declared schedules" in caplog.text)
            await mk.queue("declared").send(2)
            await eventually(lambda: done == [2])


def test_released_node_is_called_too_old_for_jobs_and_batches(old_node):
    with mufakat.sync.connect(old_node) as mk:
        queue = mk.queue("kept")
        for call in (
            lambda: queue.submit(1),
            lambda: queue.send_many([1], keep=1),
            lambda: queue.send(1, dedup_id="a", dedup="kept"),
            lambda: queue.configure(keep=1),
            lambda: mk.get_batch("a").send(queue, 1),
            queue.job("1").status,
            mk.batch().__enter__,
        ):
            with pytest.raises(mufakat.Refused, match="too old"):
                call()


async def test_refused_progress_is_reported_once(old_node, caplog):
    async with mufakat.connect(old_node) as mk:
        await mk.queue("progress").send(1)
        async with await mk.queue("progress").take() as message:
            message.progress(1)
            await eventually(lambda: "too old" in caplog.text)
            task = message._reports._task
            message.progress(2)
            await task

    assert 1 == caplog.text.count("progress of a job")
