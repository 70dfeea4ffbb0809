"""Tests that `queue run` reuses its guards, and that one run does not affect the next."""

import os
import signal
from contextlib import aclosing

import pytest

from mufakat_cli.guard.guarded import Guarded
from mufakat_cli.guard.pool import GuardPool

pytestmark = pytest.mark.long


@pytest.fixture
async def run(capfd):
    """Returns a function that runs a shell script, and returns the exit code and the output."""
    async with aclosing(GuardPool(["sh", "-c", 'read -r script; eval "$script"'], grace_s=0.05)) as pool:

        async def run(script: str, name: str = "", data: bytes = b"") -> tuple[int, str]:
            ended = await Guarded().run_in(pool, lambda: 30, {"NAME": name}, script.encode() + b"\n" + data)
            return ended.code, capfd.readouterr().out.strip()

        yield run


async def test_one_guard_runs_commands_with_their_own_input_environment_and_exit_code(run):
    _, guard_pid = await run("echo $PPID", "a", b"unread" * 100_000)

    assert (255, f"{guard_pid} b 500000") == await run("echo $PPID $NAME $(wc -c); exit 255", "b", b"x" * 500_000)
    assert (143, guard_pid) == await run("echo $PPID; kill $$")
    assert (0, guard_pid) == await run("echo $PPID")


async def test_guard_that_was_killed_while_idle_is_replaced(run):
    _, guard_pid = await run("echo $PPID")

    os.kill(int(guard_pid), signal.SIGKILL)

    assert (0, "done") == await run("echo done")


async def test_crash_kills_the_children_of_that_command_but_not_an_earlier_daemon(run):
    code, daemon = await run("sleep 100 & echo $!; exit 3")
    try:
        crash_code, child = await run("trap '' TERM; sleep 100 & echo $!; kill -9 $$")

        assert (3, 137) == (code, crash_code)
        assert (0, daemon) == await run(f"ps -o pid= -o stat= -p {daemon},{child} | awk '$2 !~ /Z/ {{print $1}}'")
    finally:
        os.kill(int(daemon), signal.SIGKILL)
