"""Tests that no process of the command outlives the lock, even if `lock run` or its guard process is killed."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import NamedTuple

import pytest

import mufakat.sync
from mufakat._runtime.signal_copies import COPY_SECONDS
from mufakat_cli.guard import guard
from tests.cluster.tools import wait_until
from tests.library.cli.lock_process import AT_A_TERMINAL, IMPATIENT, ask, ended, is_gone, line, run, running, type_in

pytestmark = [
    pytest.mark.long,
    pytest.mark.cluster,
    pytest.mark.usefixtures("node_in_environment"),
    pytest.mark.skipif(sys.platform != "linux", reason="needs a subreaper"),
]

#: Starts a child, and an orphan in its own session. Both ignore SIGTERM, and SIGHUP from a closing terminal. Prints
#: the process ids of `lock run`, the guard, the script, the child and the orphan.
FAMILY = """
trap '' TERM HUP
sleep 60 & child=$!
orphan=$(setsid sleep 60 >/dev/null 2>&1 & echo $!)
trap - TERM
echo $(ps -o ppid= -p $PPID) $PPID $$ $child $orphan
wait
"""

#: Prints its first signal, and simulates a shutdown until it reads a line. Then prints all further signals.
GRACEFUL = """
import signal, sys
watched = {signal.SIGINT, signal.SIGTERM}
signal.pthread_sigmask(signal.SIG_BLOCK, watched)
print("ready", flush=True)
print(signal.sigwait(watched).name, flush=True)
sys.stdin.readline()
print("finished", sorted(signal.sigpending()), flush=True)
"""
#: Starts a program as the first process of a new PID namespace.
IN_A_NAMESPACE = ("unshare", "-Urpf", "--kill-child", "--mount-proc")


class Family(NamedTuple):
    process: subprocess.Popen[str]
    lock_run: int
    guard: int
    #: The command and its descendants.
    workers: list[int]

    def has_ended(self) -> bool:
        return all(map(is_gone, self.workers))


def assert_stays_held(key: str) -> None:
    """Checks that the lock stays held for two seconds, which is longer than the TTL plus the grace period."""
    with mufakat.sync.connect(os.environ["MUFAKAT_NODES"]) as client, pytest.raises(mufakat.LockTimeout):
        client.lock(key, wait=2).acquire()


@contextmanager
def family(*arguments: str, program: Sequence[str] = IMPATIENT) -> Iterator[Family]:
    with running(*arguments, "--", "sh", "-c", FAMILY, program=program) as process:
        lock_run, its_guard, *workers = map(int, line(process).split())
        yield Family(process, lock_run, its_guard, workers)


@pytest.mark.parametrize(
    "program", [IMPATIENT, pytest.param(AT_A_TERMINAL, marks=pytest.mark.nightly)], ids=["cron", "terminal"]
)
@pytest.mark.parametrize("kill", [os.kill, os.killpg], ids=["process", "group"])
def test_sigkill_ends_all_processes_of_the_command_before_the_lock_expires(key, kill, program):
    with family(key, program=program) as started:
        kill(started.lock_run, signal.SIGKILL)

        wait_until(started.has_ended)
        assert ask("status", key)["held"]


def test_lock_run_ends_the_command_if_the_guard_is_killed(key):
    with family(key) as started:
        os.kill(started.guard, signal.SIGKILL)

        assert 137 == started.process.wait(30)
        assert started.has_ended()


def test_the_kernel_ends_the_command_if_lock_run_and_the_guard_are_killed(key):
    with running(key, "--", "sh", "-c", "echo $PPID $$; exec sleep 60") as process:
        its_guard, command = map(int, line(process).split())
        process.send_signal(signal.SIGSTOP)
        os.kill(its_guard, signal.SIGKILL)
        process.kill()

        wait_until(lambda: is_gone(command))


@pytest.mark.parametrize(("end", "code"), [("lost", 123), ("killed", -9)])
def test_children_that_survive_a_signal_are_killed_when_the_lock_ends(end, code):
    """The SIGTERM of `timeout` ends a shell script, but not a step of it that ignores the signal."""
    with family("--ttl", "2", f"survivors-{end}") as started:
        started.process.terminate()
        wait_until(lambda: is_gone(started.workers[0]))
        if end == "lost":
            ask("force_release", "survivors-lost")
        else:
            started.process.kill()

        assert code == started.process.wait(30)
        wait_until(started.has_ended)


@pytest.mark.parametrize(
    "wrapper", [pytest.param("", marks=pytest.mark.long), pytest.param("setsid -w", marks=pytest.mark.nightly)]
)
def test_job_behind_a_shell_gets_one_sigterm_and_keeps_the_lock_until_exit(key, wrapper):
    words = ("sh", "-c", f'{wrapper} "$@"; true', "sh", sys.executable, "-c", GRACEFUL)
    with running("--ttl", "1.5", key, "--", *words, program=IMPATIENT) as process:
        line(process)
        process.terminate()
        assert "SIGTERM" == line(process)
        assert_stays_held(key)

        assert (143, "finished []\n", "") == ended(process)


@pytest.mark.nightly
def test_ctrl_c_is_the_only_signal_for_a_job_that_outlives_its_shell(key):
    script = 'exec 3<&0; env --default-signal=INT "$@" <&3 & wait'
    words = ("sh", "-c", script, "sh", sys.executable, "-c", GRACEFUL)
    with running("--ttl", "1.5", key, "--", *words, program=AT_A_TERMINAL) as process:
        line(process)
        type_in(process, "\x03")
        assert line(process).endswith("SIGINT")
        assert_stays_held(key)
        type_in(process, "\n")

        assert ["", "finished []"] == [line(process), line(process)]


@pytest.mark.nightly
def test_a_second_ctrl_c_ends_background_processes_that_ignore_it(key):
    script = "(echo ready; exec sleep 60) & wait"
    with running(key, "--", "sh", "-c", script, program=AT_A_TERMINAL) as process:
        line(process)
        type_in(process, "\x03")
        assert_stays_held(key)
        time.sleep(COPY_SECONDS)
        type_in(process, "\x03")

        assert 130 == process.wait(30)


@pytest.mark.nightly
def test_ctrl_z_does_not_stop_a_job_that_no_shell_can_resume(key):
    """`lock run` is the session leader, as with `ssh -t`."""
    with running(key, "--", "sh", "-c", "echo $$; read word", program=AT_A_TERMINAL) as process:
        command = int(line(process))
        type_in(process, "\x1atea\n")

        wait_until(lambda: is_gone(command))
        assert 0 == process.wait(30)


def test_the_command_ends_with_the_lock_while_lock_run_is_stopped(key):
    """Ctrl-Z stops only `lock run` if the job was started in the background and then resumed with `fg`."""
    with family("--ttl", "2", key) as started:
        started.process.send_signal(signal.SIGSTOP)
        try:
            wait_until(started.has_ended)
        finally:
            started.process.send_signal(signal.SIGCONT)

        assert 123 == ended(started.process)[0]


@pytest.mark.nightly
@pytest.mark.parametrize("exit_code", [0, 130])
def test_a_command_that_exits_by_itself_may_leave_a_daemon(key, exit_code):
    code, out, _ = run(key, "--", "sh", "-c", f"sleep 60 >/dev/null 2>&1 & echo $!; exit {exit_code}")

    assert (exit_code, False) == (code, is_gone(int(out)))
    os.kill(int(out), signal.SIGKILL)


@pytest.mark.nightly
@pytest.mark.parametrize("wrapper", [(), IN_A_NAMESPACE], ids=["plain", "pid-namespace"])
def test_a_command_reads_from_the_terminal(key, wrapper):
    """Only the foreground process group may read. That group excludes the guard, and has no id in the namespace."""
    if wrapper and subprocess.run(["env", *wrapper, "true"], capture_output=True, check=False).returncode:
        pytest.skip("this user cannot create a PID namespace")
    program = (*AT_A_TERMINAL[:3], *wrapper, *AT_A_TERMINAL[3:])
    script = 'echo ready; read word; echo "got $word"'
    with running(key, "--", "sh", "-c", script, program=program) as process:
        line(process)
        type_in(process, "tea\n")

        assert 0 == process.wait(30)
        assert ["tea", "got tea"] == [line(process), line(process)]


@pytest.mark.nightly
def test_the_command_inherits_no_signal_settings_and_no_files_of_the_guard(key):
    words = ("sh", "-c", "ls /proc/$$/fd; exec grep -E 'Sig(Blk|Ign)' /proc/self/status")

    assert subprocess.check_output(words, text=True) == run(key, "--", *words)[1]


@pytest.mark.parametrize("pid", [-1, 0, 1])
def test_init_and_the_kernel_are_never_signalled_or_taken_as_ancestors(monkeypatch, pid):
    other = os.getpid() + 1
    signalled = []
    monkeypatch.setattr(guard, "_processes_by_proc", lambda: [(0, 0, 0), (1, 0, 1), (other, 1, 1)])
    monkeypatch.setattr(os, "kill", lambda *arguments: signalled.append(arguments))

    assert set() == guard.descendants({pid}, group=pid)
    assert (set(), []) == (guard._signal_all({pid}, signal.SIGKILL), signalled)


def test_descendants_are_also_found_without_proc(monkeypatch):
    """macOS has only ps(1)."""
    with subprocess.Popen(["sh", "-c", "sleep 60 & echo $!; wait"], stdout=subprocess.PIPE, text=True) as shell:
        child = int(line(shell))
        by_proc = guard.descendants()
        monkeypatch.setattr(sys, "platform", "darwin")
        by_ps = guard.descendants()
        os.kill(child, signal.SIGKILL)

    assert {shell.pid, child} <= by_ps == by_proc
