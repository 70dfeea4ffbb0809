"""Tests `mufakat queue run`, which runs a command for each message and must not lose messages."""

import asyncio
import os
import signal
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import msgspec
import pytest

import mufakat.sync
from mufakat._working.run import DRAIN_SECONDS
from mufakat_cli.output import seconds
from tests.helpers import WITHIN_SECONDS, eventually
from tests.library import interpreters
from tests.library.adapters import MUFAKAT
from tests.library.queue_tools import due_in_s, has_stats
from tests.library.scripted import ReceivedRequest, ScriptedResponse, given, scripted

pytestmark = pytest.mark.long


def test_a_command_is_run_for_each_message(node, key):
    """A message is redelivered later if its command fails."""
    with mufakat.sync.connect(node) as mk:
        queue = mk.queue(key)
        queue.configure(retry_delay=200)
        queue.send_many(["good", {"bad": msgspec.Raw(b"1.10")}])
        script = 'read -r value; echo "$value $MUFAKAT_DELIVERY"; [ "$value" = good ]'

        done = interpreters.run(
            ["mufakat", "queue", "run", "--node", node, "--idle", "0.5", key, "--", "sh", "-c", script]
        )

        assert (1, 'good 1\n{"bad": 1.10} 1\n') == (done.returncode, done.stdout)
        assert "failed with exit code 1. It will be redelivered after " in done.stderr
        assert done.stderr.endswith("\nMessages that failed and did not succeed on a retry here: 1.\n")
        stats = queue.stats()
        assert (1, 1) == (stats["acknowledged_total"], stats["delayed"] + stats["ready"])


@pytest.mark.parametrize("told", [signal.SIGHUP, pytest.param(signal.SIGINT, marks=pytest.mark.nightly)])
def test_signalled_worker_requeues_its_message(node, key, told):
    """The message is requeued immediately, and the children of the command are ended too."""
    with mufakat.sync.connect(node) as mk:
        queue = mk.queue(key)
        queue.send("long")
        command = ("mufakat", "queue", "run", "--node", node, key, "--", "sh", "-c", "cat; sleep 1000 & wait")
        with interpreters.popen(command, stdout=subprocess.PIPE, text=True) as process:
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

    stats = {"queue": "q", "exists": True, "ready": 0, "settings": {"paused": False}}
    async with scripted(queue_deq=give, queue_stats=stats) as (_, node):
        go_on = tmp_path / "go on"
        command = ("sh", "-c", f'echo begun; until [ -e "{go_on}" ]; do sleep 0.05; done; echo done')
        worker = await asyncio.create_subprocess_exec(
            MUFAKAT,
            "queue",
            "run",
            "--node",
            node.address,
            "--idle",
            "0",
            "--concurrency",
            "2",
            "q",
            "--",
            *command,
            stdout=asyncio.subprocess.PIPE,
        )
        assert b"begun\n" == await worker.stdout.readline()

        lost = node.of("queue.deq")[0].socket
        await lost.close()
        await eventually(lambda: node.of("queue.deq")[-1].socket is not lost)
        go_on.touch()

        assert b"done\n" == await worker.stdout.read()
        assert (0, 1) == (await worker.wait(), len(node.of("queue.ack")))


@asynccontextmanager
async def worker_of(node: str, *arguments: str) -> AsyncIterator[asyncio.subprocess.Process]:
    """Runs `queue run` in its own process group, and kills it at the end."""
    process = await asyncio.create_subprocess_exec(
        MUFAKAT,
        "queue",
        "run",
        "--node",
        node,
        *arguments,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        process_group=0,
    )
    try:
        async with asyncio.timeout(WITHIN_SECONDS):
            yield process
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()


async def test_sigterm_lets_a_command_finish_by_default(node, other, key, tmp_path):
    queue, go_on = other.queue(key), tmp_path / "go on"
    await queue.send_many(["first", "second"])
    async with worker_of(node, key, "--", "sh", "-c", f'cat; until [ -e "{go_on}" ]; do sleep 0.05; done') as worker:
        assert b"first\n" == await worker.stdout.readline()

        worker.terminate()

        notice = f"The worker is stopping, and gives 1 command(s) up to {seconds(DRAIN_SECONDS)}.\n"
        assert notice.encode() == await worker.stderr.readline()
        go_on.touch()
        assert 128 + signal.SIGTERM == await worker.wait()
    assert await has_stats(queue, acknowledged_total=1, delivered_total=1, ready=1)


async def test_commands_and_their_children_end_with_a_killed_worker(node, other, key):
    await other.queue(key).send_many(["a", "a"])
    async with worker_of(node, "--concurrency", "2", key, "--", "sh", "-c", "sleep 100 & cat; wait") as worker:
        assert b"a\na\n" == await worker.stdout.readexactly(4)

        os.killpg(worker.pid, signal.SIGKILL)

        # A surviving process would keep the pipe open.
        assert b"" == await worker.stdout.read()


async def test_killed_guard_ends_only_its_own_command(node, other, key):
    queue = other.queue(key)
    await queue.configure(max_deliveries=1)
    script = 'read -r name; trap "echo $name stopped; exit" TERM; sleep 100 & echo $PPID; wait'
    async with worker_of(node, "--concurrency", "2", "--drain", "0", key, "--", "sh", "-c", script) as worker:
        await queue.send("first")
        guard_pid = int(await worker.stdout.readline())
        await queue.send("second")
        await worker.stdout.readline()

        os.kill(guard_pid, signal.SIGKILL)

        await eventually(queue.dead.list)
        worker.terminate()
        assert b"second stopped\n" == await worker.stdout.read()


async def test_worker_exits_if_its_command_cannot_be_executed(node, other, key, tmp_path):
    script = tmp_path / "job"
    script.write_text("#!/no/such/interpreter\n")
    script.chmod(0o755)
    await other.queue(key).send_many([1, 2, 3])

    async with worker_of(node, key, "--", str(script)) as worker:
        assert b"job: No such file or directory" in await worker.stderr.read()
        assert 1 == await worker.wait()

    assert 1 == (await other.queue(key).stats())["delivered_total"]


@pytest.mark.parametrize(
    ("script", "failure"), [("exit 3", "exit code 3"), pytest.param("kill -9 $$", "signal 9", marks=pytest.mark.long)]
)
async def test_last_attempt_is_reported_and_stores_its_reason(node, other, key, script, failure):
    queue = other.queue(key)
    await queue.configure(max_deliveries=1)
    sent = await queue.send(1)

    async with worker_of(node, key, "--", "sh", "-c", script) as worker:
        line = (await worker.stderr.readline()).decode()

    assert f"Message {sent} failed with {failure}. That was its last attempt, so it is now a dead letter.\n" == line
    assert [f"the command failed with {failure}"] == [each.reason for each in await queue.dead.list()]


async def test_worker_follows_the_backoff_of_the_queue(node, other, key):
    await other.queue(key).configure(retry_delay=200)
    await other.queue(key).send(1)

    async with worker_of(node, key, "--", "false") as worker:
        assert b"redelivered after the queue's backoff" in await worker.stderr.readline()

    assert 100 < await due_in_s(other.queue(key), "delayed")


async def test_command_of_a_suspended_worker_is_stopped_and_not_acknowledged(node, other, key):
    queue = other.queue(key)
    await queue.configure(visibility=3, max_deliveries=1)
    await queue.send("begun")
    script = "trap 'echo stopped; exit 0' TERM; sleep 100 & cat; wait"
    async with worker_of(node, key, "--", "sh", "-c", script) as worker:
        assert b"begun\n" == await worker.stdout.readline()

        worker.send_signal(signal.SIGSTOP)

        assert b"stopped\n" == await worker.stdout.readline()
        worker.send_signal(signal.SIGCONT)
        await eventually(queue.dead.list)


def test_schedule_variables_are_empty_unless_the_headers_fit_into_the_environment(node, key):
    with mufakat.sync.connect(node) as mk:
        for name in ("a b=c", None, 7, "a\0b", "n" * 10_000):
            mk.queue(key).send(1, headers=None if name is None else {"mufakat.schedule": name})

    script = 'echo "[$MUFAKAT_SCHEDULE$MUFAKAT_DUE]"'
    done = interpreters.run(
        ["mufakat", "queue", "run", "--node", node, "--idle", "0", key, "--", "sh", "-c", script], check=True
    )

    assert done.stdout.splitlines() == ["[a b=c]", "[]", "[]", "[]", "[]"]
