"""`mufakat lock run`: no process of the command outlives the lock, whatever happens to `lock run`."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import NamedTuple

import pytest

from mufakat_cli import guard
from tests.cluster.tools import wait_until
from tests.library.test_lock_command import (
    AT_A_TERMINAL,
    IMPATIENT,
    ended,
    is_gone,
    line,
    run,
    running,
    status,
)

pytestmark = [pytest.mark.cluster, pytest.mark.skipif(sys.platform != "linux", reason="needs a subreaper")]

#: Starts a child, and an orphan in a session of its own. Both ignore SIGTERM, and SIGHUP from a closing terminal.
#: Prints the ids of `lock run`, the guard, itself, and the two.
FAMILY = """
trap '' TERM HUP
sleep 60 & child=$!
orphan=$(setsid sleep 60 >/dev/null 2>&1 & echo $!)
trap - TERM
echo $(ps -o ppid= -p $PPID) $PPID $$ $child $orphan
wait
"""


class Family(NamedTuple):
    process: subprocess.Popen[str]
    lock_run: int
    guard: int
    #: The command and its descendants.
    workers: list[int]

    def has_ended(self) -> bool:
        return all(map(is_gone, self.workers))


@pytest.fixture
def environ(node: str) -> dict[str, str]:
    return {"PATH": os.environ["PATH"], "MUFAKAT_NODES": node}


@contextmanager
def family(*arguments: str, env: dict[str, str], program: Sequence[str] = IMPATIENT) -> Iterator[Family]:
    with running(*arguments, "--", "sh", "-c", FAMILY, env=env, program=program) as process:
        lock_run, its_guard, *workers = map(int, line(process).split())
        yield Family(process, lock_run, its_guard, workers)


@pytest.mark.parametrize("program", [IMPATIENT, AT_A_TERMINAL], ids=["cron", "terminal"])
@pytest.mark.parametrize("kill", [os.kill, os.killpg], ids=["process", "group"])
def test_sigkill_ends_all_processes_of_the_command_while_the_lock_is_still_held(node, environ, key, kill, program):
    with family(key, env=environ, program=program) as started:
        kill(started.lock_run, signal.SIGKILL)

        wait_until(started.has_ended)
        assert status(node, key.replace("[", "%5B").replace("]", "%5D"))["held"]


def test_lock_run_ends_the_command_if_the_guard_is_killed(environ, key):
    with family(key, env=environ) as started:
        os.kill(started.guard, signal.SIGKILL)

        assert 137 == started.process.wait(30)
        assert started.has_ended()


def test_the_kernel_ends_the_command_if_lock_run_and_the_guard_are_killed(environ, key):
    with running(key, "--", "sh", "-c", "echo $PPID $$; exec sleep 60", env=environ) as process:
        its_guard, command = map(int, line(process).split())
        process.send_signal(signal.SIGSTOP)
        os.kill(its_guard, signal.SIGKILL)
        process.kill()

        wait_until(lambda: is_gone(command))


def test_children_that_survive_a_signal_are_ended_before_the_lock_is_released(environ, key):
    """The SIGTERM of `timeout` ends a shell script, but not a step of it that ignores the signal."""
    with family(key, env=environ) as started:
        started.process.terminate()

        assert 143 == started.process.wait(30)
        assert started.has_ended()


def test_the_command_ends_with_the_lock_while_lock_run_is_stopped(environ, key):
    """Ctrl-Z stops only `lock run` if the job was started in the background and then brought back with `fg`."""
    with family("--ttl", "2", key, env=environ) as started:
        started.process.send_signal(signal.SIGSTOP)
        try:
            wait_until(started.has_ended)
        finally:
            started.process.send_signal(signal.SIGCONT)

        assert 123 == ended(started.process)[0]


def test_the_guard_learns_of_renewals(environ, key):
    assert (0, "", "") == run("--ttl", "1.5", key, "--", "sleep", "2", env=environ)


def test_a_command_that_exits_by_itself_may_leave_a_daemon(environ, key):
    code, out, _ = run(key, "--", "sh", "-c", "sleep 60 >/dev/null 2>&1 & echo $!", env=environ)

    assert (0, False) == (code, is_gone(int(out)))
    os.kill(int(out), signal.SIGKILL)


def test_a_command_reads_from_the_terminal(environ, key):
    """Only the foreground process group may, and the guard is not in it."""
    script = 'echo ready; read word; echo "got $word"'
    with running(key, "--", "sh", "-c", script, env=environ, program=AT_A_TERMINAL) as process:
        line(process)
        process.stdin.write("tea\n")
        process.stdin.flush()

        assert ["tea", "got tea"] == [line(process), line(process)]


def test_descendants_are_also_found_without_proc(monkeypatch):
    """macOS has only ps(1)."""
    with subprocess.Popen(["sh", "-c", "sleep 60 & echo $!; wait"], stdout=subprocess.PIPE, text=True) as shell:
        child = int(line(shell))
        by_proc = guard.descendants()
        monkeypatch.setattr(sys, "platform", "darwin")
        by_ps = guard.descendants()
        os.kill(child, signal.SIGKILL)

    assert {shell.pid, child} <= by_ps == by_proc
