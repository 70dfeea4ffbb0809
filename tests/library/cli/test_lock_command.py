"""Tests `mufakat lock run`, which runs a command only while a lock is held."""

import re
import signal
import sys

import pytest

from mufakat_cli.guard import guard
from mufakat_cli.lock import running as commands
from tests.cluster.tools import wait_until
from tests.library.cli.lock_process import AT_A_TERMINAL, WITH_GRACE, ask, ended, is_gone, line, run, running, type_in

pytestmark = [pytest.mark.cluster, pytest.mark.usefixtures("node_in_environment"), pytest.mark.long]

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
#: Prints the name of each signal, until SIGQUIT.
LISTENING = """
import signal
watched = {signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT}
signal.pthread_sigmask(signal.SIG_BLOCK, watched)
print("ready", flush=True)
while (number := signal.sigwait(watched)) != signal.SIGQUIT:
    print(number.name, flush=True)
"""


@pytest.mark.nightly
def test_waiting_for_a_lock_prints_a_hint_on_a_terminal(cli):
    cli("lock", "acquire", "taken")

    with running("--wait", "3", "taken", "--", "true", program=AT_A_TERMINAL) as process:
        assert "Waiting for `taken`: `mufakat lock status taken` shows the holder." == line(process)


@pytest.mark.parametrize(
    ("command", "code"),
    [
        (("sh", "-c", "exit 7"), 7),
        pytest.param(("sh", "-c", "kill -KILL $$"), 137, marks=pytest.mark.long),
        pytest.param(("/",), 126, marks=pytest.mark.long),
        pytest.param(("there-is-no-such-command",), 127, marks=pytest.mark.long),
    ],
)
def test_exit_code_tells_how_the_command_ended(command, code):
    """The codes are those of a shell. Only a command that cannot be started causes a message."""
    exit_code, out, err = run("a", "--", *command)

    assert (code, "", code in (126, 127)) == (exit_code, out, bool(err))


def test_a_command_runs_while_its_lock_is_held():
    """The command gets its token and its own `--` argument. A second `lock run` reports the holder."""
    with running("b", "--", "sh", "-c", 'echo "$MUFAKAT_LOCK_TOKEN $*"; cat', "sh", "--", "x") as first:
        printed = line(first)
        (holder,) = ask("status", "b")["holders"]
        code, out, err = run("--wait", "0", "b", "--", "echo", "never")
        assert (0, "", "") == ended(first)

    assert f"{holder['token']} -- x" == printed
    assert (124, "") == (code, out)
    assert f"held by {holder['owner']}" in err
    assert not ask("status", "b")["held"]


def test_lost_lock_ends_the_command_and_its_children():
    """Terminating only the shell would leave its current child running."""
    with running("--ttl", "1", "d", "--", "sh", "-c", "sleep 1000 & echo $!; wait") as process:
        step = int(line(process))
        ask("force_release", "d")
        code, _, err = ended(process)

    assert (123, "The lock `d` was lost before the command finished; another owner may hold it.\n") == (code, err)
    wait_until(lambda: is_gone(step))


def test_command_that_ignores_sigterm_is_killed():
    stubborn = 'trap "echo no" TERM; echo ready; while :; do sleep 0.01; done'
    # The shell needs time for its trap on a busy host.
    program = (sys.executable, "-c", WITH_GRACE.format(2))
    with running("--ttl", "1", "e", "--", "sh", "-c", stubborn, program=program) as process:
        line(process)
        ask("force_release", "e")
        code, out, _ = ended(process)

    assert (123, "no\n") == (code, out)


@pytest.mark.parametrize(
    "number",
    [signal.SIGTERM, *(pytest.param(each, marks=pytest.mark.nightly) for each in (signal.SIGINT, signal.SIGHUP))],
)
def test_signals_are_forwarded_to_the_command(number):
    """The command decides how to react, and the lock is held until it exits."""
    command = f'trap "echo told; exit 5" {number.name[3:]}; echo ready; while :; do sleep 0.01; done'
    with running("f", "--", "sh", "-c", command) as process:
        line(process)
        process.send_signal(number)

        assert (5, "told\n") == ended(process)[:2]


def test_copy_of_a_signal_is_not_forwarded_but_each_sighup_is(key):
    with running(key, "--", sys.executable, "-c", LISTENING) as process:
        line(process)
        for number in (signal.SIGHUP, signal.SIGHUP, signal.SIGTERM):
            process.send_signal(number)
            assert number.name == line(process)

        process.send_signal(signal.SIGTERM)
        process.send_signal(signal.SIGHUP)
        assert "SIGHUP" == line(process)
        process.send_signal(signal.SIGQUIT)

        assert (0, "", "") == ended(process)


def test_a_signal_ends_the_wait_for_a_lock():
    """The waiter is removed, so the lock is not granted later."""
    with running("g", "--", "sh", "-c", "echo; cat") as first:
        line(first)
        with running("g", "--", "echo", "never") as second:
            wait_until(lambda: ask("status", "g")["waiters"])
            second.send_signal(signal.SIGINT)

            assert (130, "", "") == ended(second)
        assert [] == ask("status", "g")["waiters"]


def test_ctrl_c_reaches_a_command_once():
    """The terminal signals both processes. Many programs abort their graceful shutdown on a second SIGINT."""
    with running("h", "--", sys.executable, "-c", INTERRUPTED, program=AT_A_TERMINAL) as process:
        assert "ready" == line(process)
        type_in(process, "\x03")

        assert line(process).endswith("hands on SIGTERM")


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("ends", "printed"), [("exit 0", ""), ("exit 7", "works\n"), ("kill -KILL $PPID; cat", "works\n")]
)
def test_waiter_runs_the_job_only_if_the_first_attempt_fails(key, ends, printed):
    """If the first host dies, the waiter starts after `--ttl`. A skip prints nothing, so cron sends no mail."""
    with running("--once", "day", "--ttl", "1", key, "--", "sh", "-c", f"read go; {ends}") as first:
        wait_until(lambda: ask("status", key)["held"])
        with running("--once", "day", key, "--", "echo", "works") as second:
            wait_until(lambda: ask("status", key)["waiters"])
            type_in(first, "go\n")

            assert (0, printed, "") == ended(second)


def test_help_lists_every_exit_code(cli):
    """docs/reference/commands.md refers readers to this help text."""
    shown = cli("lock", "run", "--help").stdout
    codes = {commands.LOST, commands.NOT_FREE, commands.NOT_ASKED, guard.NOT_EXECUTABLE, guard.NOT_FOUND, 2}

    assert codes == set(map(int, re.findall(r"^ +(\d+)  ", shown, re.MULTILINE)))
