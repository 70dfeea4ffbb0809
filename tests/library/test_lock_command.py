"""Tests `mufakat lock run`, which runs a command only while a lock is held."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from mufakat_cli import guard
from mufakat_cli import running as commands
from tests.cluster.tools import ask, wait_until

pytestmark = pytest.mark.cluster

MUFAKAT = (str(Path(sys.executable).with_name("mufakat")),)
#: The CLI with a shorter grace period between a lost lock and SIGKILL.
IMPATIENT = (
    sys.executable,
    "-c",
    "from mufakat_cli import entry, running; running.KILL_SECONDS = 0.1; entry.main()",
)
#: The CLI on a pseudo-terminal that the test controls. It prints each signal that it forwards.
AT_A_TERMINAL = (
    sys.executable,
    "-c",
    "import os, pty, sys; sys.exit(os.waitstatus_to_exitcode(pty.spawn(sys.argv[1:])))",
    sys.executable,
    "-c",
    "from mufakat_cli import entry; from mufakat_cli.guarded import Guarded; send = Guarded.send_signal\n"
    "Guarded.send_signal = lambda self, number: (print('hands on', number.name, flush=True), send(self, number))\n"
    "entry.main()",
)
#: Waits for Ctrl-C, then sends SIGTERM to its parent and waits for the next signal.
INTERRUPTED = """
import os, signal
watched = {signal.SIGINT, signal.SIGTERM}
signal.pthread_sigmask(signal.SIG_BLOCK, watched)
print("ready", flush=True)
assert signal.sigwait(watched) == signal.SIGINT
os.kill(os.getppid(), signal.SIGTERM)
signal.sigwait(watched)
"""


@pytest.fixture
def environ(node: str) -> dict[str, str]:
    return {"PATH": os.environ["PATH"], "MUFAKAT_NODES": node}


@contextmanager
def running(
    *arguments: str, env: Mapping[str, str], program: Sequence[str] = MUFAKAT
) -> Iterator[subprocess.Popen[str]]:
    """Starts `mufakat lock run` with these arguments, and terminates it when the block ends."""
    with subprocess.Popen(
        [*program, "lock", "run", *arguments],
        env=env,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as process:
        try:
            yield process
        finally:
            process.terminate()
            process.wait(timeout=30)


def ended(process: subprocess.Popen[str]) -> tuple[int, str, str]:
    """Waits for the process, and returns its exit code, standard output and standard error."""
    out, err = process.communicate(timeout=30)
    return process.returncode, out, err


def run(*arguments: str, env: Mapping[str, str]) -> tuple[int, str, str]:
    with running(*arguments, env=env) as process:
        return ended(process)


def line(process: subprocess.Popen[str]) -> str:
    return process.stdout.readline().strip()


def type_in(process: subprocess.Popen[str], keys: str) -> None:
    process.stdin.write(keys)
    process.stdin.flush()


def status(node: str, key: str) -> dict[str, Any]:
    return dict(ask(int(node.rpartition(":")[2]), f"/lock/status?key={key}")[1])


def force_release(node: str, key: str) -> None:
    ask(int(node.rpartition(":")[2]), "/lock/force_release", {"key": key})


def is_gone(pid: int) -> bool:
    """Returns True if the process has exited, even if it is still a zombie."""
    shown = subprocess.run(["ps", "-o", "stat=", "-p", str(pid)], capture_output=True, text=True, check=False).stdout
    return not shown.strip() or shown.startswith("Z")


def test_waiting_for_a_lock_prints_a_hint_on_a_terminal(environ, node):
    ask(int(node.rpartition(":")[2]), "/lock/acquire", {"key": "taken", "client_id": "somebody"})

    with running("--wait", "3", "taken", "--", "true", env=environ, program=AT_A_TERMINAL) as process:
        assert "Waiting for `taken`: `mufakat lock status taken` shows the holder." == line(process)


@pytest.mark.parametrize(("command", "code"), [("exit 0", 0), ("exit 7", 7), ("kill -KILL $$", 137)])
def test_exit_code_of_the_command_is_passed_through(environ, command, code):
    """If a signal killed the command, the exit code is 128 plus the signal number, as in a shell."""
    assert (code, "", "") == run("a", "--", "sh", "-c", command, env=environ)


def test_a_command_runs_while_its_lock_is_held(node, environ):
    """The command gets its token and its own `--` argument. A second `lock run` reports the holder."""
    with running("b", "--", "sh", "-c", 'echo "$MUFAKAT_LOCK_TOKEN $*"; cat', "sh", "--", "x", env=environ) as first:
        printed = line(first)
        (holder,) = status(node, "b")["holders"]
        code, out, err = run("--wait", "0", "b", "--", "echo", "never", env=environ)
        assert (0, "", "") == ended(first)

    assert f"{holder['token']} -- x" == printed
    assert (124, "") == (code, out)
    assert f"held by {holder['owner']}" in err
    assert not status(node, "b")["held"]


def test_lost_lock_ends_the_command_and_its_children(node, environ):
    """Terminating only the shell would leave its current child running."""
    with running("--ttl", "1", "d", "--", "sh", "-c", "sleep 1000 & echo $!; wait", env=environ) as process:
        step = int(line(process))
        force_release(node, "d")
        code, _, err = ended(process)

    assert (123, "The lock `d` was lost before the command finished; another owner may hold it.\n") == (code, err)
    wait_until(lambda: is_gone(step))


def test_command_that_ignores_sigterm_is_killed(node, environ):
    stubborn = 'trap "echo no" TERM; echo ready; while :; do sleep 0.01; done'
    with running("--ttl", "1", "e", "--", "sh", "-c", stubborn, env=environ, program=IMPATIENT) as process:
        line(process)
        force_release(node, "e")
        code, out, _ = ended(process)

    assert (123, "no\n") == (code, out)


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_signals_are_forwarded_to_the_command(environ, number):
    """The command decides how to react, and the lock is held until it exits."""
    command = f'trap "echo told; exit 5" {number.name[3:]}; echo ready; while :; do sleep 0.01; done'
    with running("f", "--", "sh", "-c", command, env=environ) as process:
        line(process)
        process.send_signal(number)

        assert (5, "told\n") == ended(process)[:2]


def test_a_signal_ends_the_wait_for_a_lock(node, environ):
    """The waiter is removed, so the lock is not granted later."""
    with running("g", "--", "sh", "-c", "echo; cat", env=environ) as first:
        line(first)
        with running("g", "--", "echo", "never", env=environ) as second:
            wait_until(lambda: status(node, "g")["waiters"])
            second.send_signal(signal.SIGINT)

            assert (130, "", "") == ended(second)
        assert [] == status(node, "g")["waiters"]


def test_ctrl_c_reaches_a_command_once(environ):
    """The terminal signals both processes. Many programs abort their graceful shutdown on a second SIGINT."""
    with running("h", "--", sys.executable, "-c", INTERRUPTED, env=environ, program=AT_A_TERMINAL) as process:
        assert "ready" == line(process)
        type_in(process, "\x03")

        assert line(process).endswith("hands on SIGTERM")


def test_failures_to_start_the_command_have_distinct_exit_codes(environ):
    codes = [
        run(*arguments, env=environ)[0]
        for arguments in (
            ("", "--", "echo", "never"),
            ("--ttl", "1e99", "i", "--", "echo", "never"),
            ("i", "--", "/"),
            ("i", "--", "there-is-no-such-command"),
            ("i",),
            ("--nodes", "ftp://a", "i", "--", "echo", "never"),
        )
    ]

    assert [2, 2, 126, 127, 2, 2] == codes


def test_constant_period_is_rejected(environ):
    """Otherwise the job would run once and then silently never again."""
    assert 2 == run("--once", "daily", "j", "--", "echo", "never", env=environ)[0]


def test_job_started_on_two_hosts_runs_once(environ):
    """A later start also skips the job. Skipping prints no output, so cron sends no mail."""
    work = ("--once", "month", "j", "--", "echo", "works")
    with running(*work, env=environ) as first, running(*work, env=environ) as second:
        told = sorted([ended(first), ended(second)])

    assert [(0, "", ""), (0, "works\n", "")] == told
    assert (0, "", "") == run(*work, env=environ)
    assert (0, "works\n", "") == run("--once", "day", *work[2:], env=environ)


@pytest.mark.parametrize("ends", ["exit 7", "kill -KILL $PPID; cat"])
def test_waiter_runs_the_job_if_the_first_attempt_fails(node, environ, ends):
    """The waiter starts immediately if the command fails, or after `--ttl` if the first host dies."""
    key = f"k{len(ends)}"
    with running("--once", "day", "--ttl", "1", key, "--", "sh", "-c", f"read go; {ends}", env=environ) as first:
        wait_until(lambda: status(node, key)["held"])
        with running("--once", "day", key, "--", "echo", "works", env=environ) as second:
            wait_until(lambda: status(node, key)["waiters"])
            type_in(first, "go\n")

            assert (0, "works\n", "") == ended(second)


def test_script_can_mark_a_period_as_done(environ):
    def lock(*arguments: str) -> subprocess.CompletedProcess[str]:
        words = [*MUFAKAT, "lock", *arguments]
        return subprocess.run(words, env=environ, capture_output=True, text=True, check=False)

    token = lock("acquire", "l", "--period", "release 42").stdout.strip()
    assert 0 == lock("release", "l", token, "--done").returncode

    refused = lock("acquire", "l", "--period", "release 42")
    assert (3, "") == (refused.returncode, refused.stdout)
    assert "`l` is already marked as done for release 42.\n" == refused.stderr
    assert "free, and done for release 42\n" == lock("status", "l").stdout


def test_command_does_not_run_without_a_cluster(environ, tmp_path):
    code, out, err = run("i", "--", "echo", "never", env={"PATH": environ["PATH"], "MUFAKAT_HOME": str(tmp_path)})

    assert (125, "", 1) == (code, out, err.count("\n"))


def test_help_lists_every_exit_code():
    """docs/command-for-data.md refers readers to this help text."""
    shown = subprocess.check_output([*MUFAKAT, "lock", "run", "--help"], text=True)
    codes = {commands.LOST, commands.NOT_FREE, commands.NOT_ASKED, guard.NOT_EXECUTABLE, guard.NOT_FOUND, 2}

    assert codes == set(map(int, re.findall(r"^ +(\d+)  ", shown, re.MULTILINE)))
