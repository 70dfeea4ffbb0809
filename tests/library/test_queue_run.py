"""Tests `mufakat queue run`, which runs a command for each message and must not lose messages."""

import asyncio
import signal
import subprocess

import msgspec
import pytest

import mufakat.sync
from tests.helpers import eventually
from tests.library.adapters import MUFAKAT
from tests.library.scripted import ReceivedRequest, ScriptedResponse, given, scripted


def test_a_command_is_run_for_each_message(node, key):
    """A message is redelivered later if its command fails."""
    with mufakat.sync.connect(node) as mk:
        queue = mk.queue(key)
        queue.send_many(["good", {"bad": msgspec.Raw(b"1.10")}])
        script = 'read -r value; echo "$value $MUFAKAT_DELIVERY"; [ "$value" = good ]'

        done = subprocess.run(
            [MUFAKAT, "queue", "run", "--node", node, "--idle", "0.5", key, "--", "sh", "-c", script],
            capture_output=True, text=True, check=False, timeout=30,
        )  # fmt: skip

        assert (1, 'good 1\n{"bad": 1.10} 1\n') == (done.returncode, done.stdout)
        assert "failed with exit code 1. It will be redelivered in " in done.stderr
        assert done.stderr.endswith("\nMessages that failed and did not succeed on a retry here: 1.\n")
        stats = queue.stats()
        assert (1, 1) == (stats["acknowledged_total"], stats["delayed"] + stats["ready"])


@pytest.mark.parametrize("told", [signal.SIGTERM, pytest.param(signal.SIGINT, marks=pytest.mark.nightly)])
def test_signalled_worker_requeues_its_message(node, key, told):
    """The message is requeued immediately, and the children of the command are ended too."""
    with mufakat.sync.connect(node) as mk:
        queue = mk.queue(key)
        queue.send("long")
        command = (MUFAKAT, "queue", "run", "--node", node, key, "--", "sh", "-c", "cat; sleep 1000 & wait")
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
            assert "long\n" == process.stdout.readline()
            process.send_signal(told)

            # A surviving child of the command would keep the pipe open.
            assert ("", 128 + told) == (process.stdout.read(), process.wait(timeout=30))
        message = queue.take(wait=5)

        assert 2 == message.delivery
        message.ack()


async def test_command_continues_if_the_delivering_node_disconnects(tmp_path):
    """Otherwise the work would be aborted and start again half a minute later."""

    def give(_: ReceivedRequest) -> ScriptedResponse:
        return given("long") if len(node.of("queue.deq")) == 1 else {"ok": False, "msg_id": None}

    stats = {"exists": True, "ready": 0, "settings": {"paused": False}}
    async with scripted(queue_deq=give, queue_stats=stats) as (_, node):
        go_on = tmp_path / "go on"
        command = ("sh", "-c", f'echo begun; until [ -e "{go_on}" ]; do sleep 0.05; done; echo done')
        worker = await asyncio.create_subprocess_exec(
            MUFAKAT, "queue", "run", "--node", node.address, "--idle", "0", "--concurrency", "2", "q", "--",
            *command, stdout=asyncio.subprocess.PIPE,
        )  # fmt: skip
        assert b"begun\n" == await worker.stdout.readline()

        lost = node.of("queue.deq")[0].socket
        await lost.close()
        await eventually(lambda: node.of("queue.deq")[-1].socket is not lost)
        go_on.touch()

        assert b"done\n" == await worker.stdout.read()
        assert (0, 1) == (await worker.wait(), len(node.of("queue.ack")))
