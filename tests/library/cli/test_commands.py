"""Tests the output and exit codes of the CLI's data commands against a real node."""

import asyncio
import json
import os
import re
import shlex
import signal
import subprocess
import sys
from contextlib import nullcontext, suppress
from datetime import UTC, datetime, timedelta
from io import BytesIO, TextIOWrapper
from pathlib import Path
from typing import Any

import click
import pytest
from click.testing import CliRunner, Result

import mufakat
from mufakat_cli import COMMANDS
from mufakat_cli import connection as asking
from mufakat_cli import output as showing
from mufakat_cli.cluster_view import SILENT
from mufakat_cli.commands import DATA, AllCommands, choose
from mufakat_cli.errors import CommandFailed
from mufakat_cli.lock.wait_graph import WaitGraph
from mufakat_cli.queue.commands import Moment
from mufakat_cli.site import view_of
from mufakat_cli.values import value_of
from tests.helpers import code_blocks
from tests.library import interpreters
from tests.library.adapters import BIN, MUFAKAT
from tests.library.scripted import ReceivedRequest, ScriptedResponse, granted, scripted

PAGE = (Path(__file__).parents[3] / "docs/reference/commands.md").read_text("utf-8")


def printed(result: Result) -> str:
    """Checks that the command succeeded, and returns its output."""
    assert (0, "") == (result.exit_code, result.stderr)
    return result.stdout.removesuffix("\n")


def variables_for(node: str) -> dict[str, str]:
    environ = {"PATH": f"{BIN}:{os.environ['PATH']}", "HOME": os.environ["HOME"], "MUFAKAT_NODES": node}
    return environ | {"MUFAKAT_HOME": os.environ["MUFAKAT_HOME"]}


def shell(node: str, script: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        ["bash", "-e", "-c", script], env=variables_for(node), capture_output=True, text=True, check=False
    )


# Output and exit codes


#: Each session is a sequence of `COMMAND -> PATTERN` lines. The pattern matches the output, and later lines can use
#: its named groups. A prefix such as `3!` gives the exit code, and the pattern then matches standard error. K is
#: replaced by a name that is unique to the session. `tests/released` covers the most common commands.
SESSIONS = {
    "two scripts of one user exclude each other": r"""
        lock acquire K              -> \d+
        lock acquire K              -> 3! ^`K` is held by .+@.+:[0-9a-f]+\.$
        lock graph K                -> (?s)No client is waiting.*
        lock list --prefix K        -> (?s).*K .*
        lock list --contains K --sort waiting -> ^KEY .*WAITING$
    """,
    "an old token cannot release a newer hold": r"""
        lock acquire K              -> (?P<first>\d+)
        lock renew K {first} --ttl 60 ->
        lock force-release K        -> (?s)TAKEN FROM.*
        lock release K {first}      -> 5! has ended
        lock acquire K --owner me   -> (?P<second>\d+)
        lock release K {first}      -> 3!
        lock release K              -> 2! Give the token
        lock release K {second}     ->
    """,
    "a script marks a period as done": r"""
        lock acquire K --period 'release 42' -> (?P<token>\d+)
        lock release K {token} --done ->
        lock acquire K --period 'release 42' -> 3! ^`K` is already marked as done for release 42\.$
        lock status K               -> free, and done for release 42
    """,
    "slots are shown, and a command needs all its locks": r"""
        lock acquire K --slots 3 --take 2 -> \d+
        lock status K               -> (?s).*2 of 3 slots.*
        lock run --wait 0 --slots 3 --take 2 K -- true -> 124! is held by
        lock run --wait 0 --also K K-2 -- true -> 124! is held by
    """,
    "an old receipt cannot acknowledge a newer delivery": r"""
        queue send K x              -> \d+
        queue receive K --visibility 0.001 --wait 5 -> (?P<first>\S+) x
        queue receive K --wait 5    -> (?!{first} )\S+ x
        queue ack {first}           -> 3! was redelivered
    """,
    "dead letters are listed and redriven": r"""
        queue send K letter         -> \d+
        queue receive K             -> (?P<message>\S+) letter
        queue peek K                -> ID +AGE +DELIVERIES +PRIORITY +VALUE
        queue peek K --state in_flight -> ID.* CONSUMER .*\n.*127\.0\.0\.1 via node\d +letter
        queue nack {message} --dead ->
        queue peek K --state dead   -> (?s).*letter
        queue redrive K 999999999   -> 5! ^Requeued: 0. IDs that are no dead letters of `K`, .*: 1\.
        queue redrive K             -> 1
        queue receive K --ack       -> letter
    """,
    "a delayed message is cancelled": r"""
        queue send K a --at 08:00   -> (?P<later>\d+)
        queue peek K --state delayed -> ID.* DUE IN +VALUE\n{later} .* (h|min|s) +a
        queue send K b --at 2026-12-21T08:00:00+01:00 --delay 5 -> 2! cannot be combined
        queue send K b              -> (?P<ready>\d+)
        queue receive K             -> {ready}:\S+ b
        queue cancel {later}        ->
        queue cancel {ready} {later} -> 3! ^{ready}: a consumer is working on it .*; {later}: it is already done
        queue cancel {later}        -> 5! ^{later}: it is already done
        queue send K c --at 2020-12-24T08:00:00+00:00 -> 0! ^Warning: The date 2020-\S+ is in the past, .*delayed\.$
    """,
    "a schedule is created, replaced and deleted": r"""
        queue schedule K jobs-of-K x --cron "0 8 1 1 *" --zone Asia/Jakarta -> \d{4}-01-01T08:00:00\+07:00
        queue schedules --prefix K  -> (?s)NAME.*K +jobs-of-K +0 8 1 1 \* Asia/Jakarta .*
        queue schedule K jobs-of-K x --every 3600 -> 20.*Z
        queue schedules --prefix K  -> (?s).* every 1 h .*
        queue schedule K jobs-of-K x --every 3600 --group g --once d -> 20.*Z
        queue schedules --prefix K --json -> (?s).*"group": ?"g",\s*"dedup_id": ?"d".*
        queue pause-schedule K --queue other-K -> 5! `other-K` has no schedule `K`
        queue pause-schedule K      ->
        queue schedules --prefix K  -> (?s).* every 1 h +paused .*
        queue resume-schedule K     -> 20.*Z
        queue resume-schedule none-K -> 5! no schedule `none-K`
        queue schedule K jobs-of-K x --cron @yearly -> \d{4}-01-01T00:00:00Z
        queue schedule K jobs-of-K x -> 2! --cron and --every
        queue schedule K other-K x --every 60 -> 2! `jobs-of-K` already has a schedule `K`
        queue unschedule K --queue other-K -> 5! `other-K` has no schedule `K`
        queue unschedule K --queue jobs-of-K ->
        queue unschedule K          -> 5! no schedule `K`
    """,
    "messages are moved to another queue": r"""
        queue send K x              -> \d+
        queue move K K-2            -> (?P<move>\d+)
        queue receive K-2 --wait 5  -> \S+ x
        queue moves K               -> ID +TO .*\n{move} +K-2 +20.* 1 +1 +completed
        queue cancel-move {move}    -> 5! The move {move} is not running
    """,
    "deleting a queue with in-flight messages needs --force": r"""
        queue send K a              -> \d+
        queue send K b              -> \d+
        queue receive K             -> \S+ a
        queue delete K              -> 3! `K` was not deleted. Messages in flight: 1. --force
        queue delete K --force      -> 2! would be lost: 2. Without a terminal
        queue delete K --force --yes -> 2
        queue delete K --yes        -> 5! no queue `K`
    """,
    "a message is found by its text and by its id": r"""
        queue peek K                -> 5! There is no queue
        queue peek K --state dead   -> 5! There is no queue
        queue send K apple          -> (?P<apple>\d+)
        queue send K pear           -> (?P<pear>\d+)
        queue send K pineapple      -> (?P<pineapple>\d+)
        queue peek K --contains apple -> ID.*\n{apple} .*\n{pineapple} .*
        queue peek K --id {pear}    -> ID.*\n{pear} .*
        queue peek K --id 999999999 -> 5! no message 999999999
    """,
    "message groups, settings and deduplication": r"""
        queue send K a --group g    -> \d+
        queue send K b --group g    -> \d+
        queue send K c --once c     -> (?P<c>\d+)
        queue send K d --once c     -> {c}
        queue send K x --header a   -> 2! not NAME=TEXT
        queue receive K --max 3     -> (?P<a>\S+) a\n(?P<sent>\S+) c
        queue set K retry_delay=60 max_deliveries=1 ->
        queue set K max_bytes=null  -> 2! would not change
        queue set K retry_delay     -> 2! not SETTING=VALUE
        queue nack {a} --reason late ->
        queue peek K --state dead   -> (?s)ID.* WHY +VALUE\n.* late +a
        queue list --contains K --sort dead -> (?s)QUEUE.*DEAD.*\s+K +1 +1 +0 +1 .*
        queue receive K --ack       -> b
        queue set K dead_letter_queue=K-dead max_deliveries=20 ->
        queue send K e --header trace=4bf9 -> \d+
        queue receive K             -> (?P<e>\S+) e
        queue nack {e} --dead       ->
        queue peek K-dead           -> (?s).* e
        queue list --prefix K       -> (?s).* 1 dead in K-dead.*
        queue stats K               -> (?s).*dead_letter_queue +K-dead.*
    """,
    "a queue is paused and resumed": r"""
        queue send K x              -> \d+
        queue pause K               ->
        queue run --idle 0 K -- cat -> 3! `K` is paused
        queue list --prefix K       -> (?s).*paused
        queue resume K              ->
    """,
    "an unknown queue name is reported": r"""
        queue purge K --yes         -> 5! no queue `K`
        queue redrive K             -> 5! no queue `K`
        queue receive K             -> 5! no queue `K`
        queue stats K               -> 5! no queue `K`
        queue resume K              -> 5! no queue `K`
        queue pause K               -> 5! no queue `K`
        queue move K K-2            -> 5! no queue `K`
        queue set K paused=true     -> 0! `K` is new
    """,
    "the queue of a schedule can be paused before its first run": r"""
        queue schedule K K x --every 1h -> .+
        queue pause K                   ->
        queue unschedule K              ->
    """,
    "a purge needs confirmation": r"""
        queue send K x              -> \d+
        queue purge K               -> 2! would be lost: 1\.
        queue purge K --yes         -> 1
        queue stats K               -> (?s).*oldest age s +-\n.*
    """,
    "a value is a copy only if an option says so": r"""
        cache put K 1 --ttl 60 --tag t -> \d+
        cache line K --json         -> (?s).*"evictable": false.*
        cache put K 1 --ttl 60 --no-evictable -> \d+
        cache line K --json         -> (?s).*"evictable": false.*
        cache put K 1 --evictable   -> \d+
        cache line K --json         -> (?s).*"evictable": true.*
    """,
    "a cache line is shown with its holders": r"""
        cache put K hello --tag greetings -> \d+
        cache line K                -> (?s).*node1.*greetings
        cache line K-2              -> 5! no value for `K-2`
    """,
    "a key of another database is named as the listing prints it": r"""
        cache put --db 12 'K é%ff%' one -> \d+
        cache lines --db 12 --prefix K -> KEY +DB .*\n.*-\d+%20é%FF%25 +12 .*
        cache lines --db 12 --after '\u001012:K!' -> KEY .*
        cache get --db 12 K%20é%FF%25 -> one
        cache get --db 0 K%20é%FF%25 -> 5! no value
        cache incr --db 0 K%25      -> 1
        cache get K%                -> 1
    """,
}


@pytest.mark.long
@pytest.mark.parametrize("session", SESSIONS)
def test_session_prints_the_expected_output(cli, session):
    name = f"session-{[*SESSIONS].index(session)}"
    known: dict[str, str] = {}

    def filled(text: str) -> str:
        return re.sub(r"\{(\w+)\}", lambda found: known.get(found[1], found[0]), re.sub(r"\bK\b", name, text))

    for line in SESSIONS[session].strip().splitlines():
        command, _, expected = line.partition("->")
        code, pattern = re.fullmatch(r" ?(?:(\d+)!)? ?(.*)", filled(expected)).groups()
        done = cli(*shlex.split(filled(command)))
        told = re.search(pattern, done.stderr) if code else re.fullmatch(pattern, printed(done).rstrip())
        assert told and int(code or 0) == done.exit_code, (line, done.output)
        assert done.exit_code == 0 or not done.stdout, "a script must not mistake an error for a result"
        known |= told.groupdict()


@pytest.mark.long
@pytest.mark.parametrize("output", [">/dev/full", pytest.param(">&-", marks=pytest.mark.nightly)])
def test_lock_is_released_if_its_token_cannot_be_printed(node, cli, key, output):
    done = shell(node, f"PYTHONUNBUFFERED= mufakat lock acquire '{key}' {output}")

    assert (1, 1) == (done.returncode, done.stderr.count("\n")), done.stderr
    assert "free" == printed(cli("lock", "status", key))


async def test_lock_with_only_waiters_is_not_shown_as_free():
    """The waiter is still waiting for other locks."""
    waiter = {"owner": "ada", "mode": "exclusive", "node": "node1", "deadline_in_s": 9}
    async with scripted(lock_status={"held": False, "holders": [], "waiters": [waiter]}) as (_, node):
        shown = await asyncio.to_thread(CliRunner().invoke, DATA, ["lock", "status", "a", "--node", node.address])

    assert "waits  ada" in shown.stdout


@pytest.mark.long
async def test_ctrl_c_during_the_grant_releases_the_lock():
    """The token was never printed, so the user could not release the lock."""
    command: list[asyncio.subprocess.Process] = []

    def grant(_: ReceivedRequest) -> ScriptedResponse:
        command[0].send_signal(signal.SIGINT)
        return granted()

    async with scripted(lock_status={"holders": []}, lock_acquire=grant) as (_, node):
        arguments = ("lock", "acquire", "a", "--node", node.address)
        command.append(await asyncio.create_subprocess_exec(MUFAKAT, *arguments, stdout=-1, stderr=-1))
        out, err = await command[0].communicate()

        assert (130, b"", b"") == (command[0].returncode, out, err)
        assert node.of("lock.acquire")[0].body["client_id"] == node.of("lock.release")[0].body["client_id"]


def test_wait_for_graph_is_shown_as_a_tree():
    """The roots are the owners that are not waiting."""
    edges = [
        {"owner": "ben", "key": "B", "relation": "holds"},
        {"owner": "eve", "key": "B", "relation": "waits", "place": 2},
        {"owner": "kim", "key": "B", "relation": "waits", "place": 1},
        {"owner": "ada", "key": "A", "relation": "holds"},
        {"owner": "ben", "key": "A", "relation": "waits", "place": 1},
        {"owner": "eve", "key": "C", "relation": "waits", "place": 1},
    ]
    screen = showing.console()
    with screen.capture() as captured:
        screen.print(*WaitGraph(edges).trees(), sep="\n")

    told = re.findall(r"^[ │├└─]*(.*?) *$", captured.get().strip(), re.MULTILINE)

    first = ["ada holds A", "1. ben waits for it", "ben holds B", "1. kim waits for it", "2. eve waits for it"]
    assert [*first, "another owner holds C", "1. eve waits for it"] == told


@pytest.mark.long
def test_message_is_not_acknowledged_if_it_cannot_be_printed(node, cli, key):
    printed(cli("queue", "send", key, "x"))
    reader, writer = os.pipe()
    os.close(reader)

    with os.fdopen(writer, "wb") as nobody:
        subprocess.run([MUFAKAT, "queue", "receive", "--node", node, "--ack", key], stdout=nobody, check=False)

    stats = json.loads(printed(cli("queue", "stats", key, "--json")))
    assert (1, 0) == (stats["in_flight"], stats["acknowledged_total"])


@pytest.mark.parametrize("text", ["00:00", "08:30", "23:59"])
def test_time_of_day_means_its_next_local_occurrence(text):
    at = datetime.fromisoformat(Moment().convert(text, None, None)).astimezone()

    # A day has 25 hours when daylight saving time ends.
    assert timedelta(0) < at - datetime.now(UTC) <= timedelta(hours=25)
    assert text == f"{at:%H:%M}"


@pytest.mark.long
def test_ctrl_c_at_a_confirmation_prompt_exits_with_130(node, cli, key):
    printed(cli("queue", "send", key, "x"))
    ours, terminal = os.openpty()
    command = (MUFAKAT, "queue", "purge", "--node", node, key)
    with subprocess.Popen(command, stdin=terminal, stderr=subprocess.PIPE) as process:
        asked = b""
        while not asked.endswith(b"Continue? [y/N]:"):
            more = process.stderr.read(1)
            assert more, asked
            asked += more
        # Python misses a signal that arrives just before it starts to read. Repeat it, as a user would.
        for _ in range(100):
            process.send_signal(signal.SIGINT)
            with suppress(subprocess.TimeoutExpired):
                process.wait(timeout=0.3)
                break
        process.kill()

        assert 130 == process.wait()
    os.close(ours)
    os.close(terminal)


# Input and output values


@pytest.mark.long
@pytest.mark.parametrize(
    ("given", "stored"),
    [
        ("hello", '"hello"'),
        ("12345678901234567890", "12345678901234567890"),
        ('{"a": [true]}', '{"a": [true]}'),
        ("NaN", '"NaN"'),
        ('"@arya"', '"@arya"'),
        ("-", '"line 1\\nline 2"'),
        ("", '""'),
        ("[info] started", '"[info] started"'),
        ('{"a":1}\n{"a":2}', '"{\\"a\\":1}\\n{\\"a\\":2}"'),
    ],
)
def test_value_is_parsed_as_json_or_else_as_text(cli, key, given, stored):
    printed(cli("cache", "put", key, "--", given, stdin="line 1\nline 2\n"))

    assert json.loads(stored) == json.loads(printed(cli("cache", "get", key, "--json")))["val"]


@pytest.mark.parametrize(
    ("value", "wrong"),
    [
        ('{"limit": 5,}', "line 1: trailing comma"),
        ('{\n  // five\n  "limit": 5\n}', "line 2: object keys"),
        ('# five\n{"limit": 5}', "line 1: invalid character"),
        ('{"limit": 5} // five', "line 1: trailing characters"),
        ('{"limit": 5}}', "line 1: trailing characters"),
        ('{"limit": NaN}', "line 1: invalid character"),
        ('{"limit": }', "line 1: invalid character"),
        ('{"limit": 5\n "name": "a"}', "line 2: expected ','"),
        ('{"limit": "5', "it ends too early"),
        ('{"limit: 5}', "it ends too early"),
        ('{"limit: 5, "name": "a"}', "line 1: expected ':'"),
        ('{limit": 5}', "line 1: object keys"),
        ("{'limit': 5}", "line 1: names need double quotes"),
        ("{name:Arya}", "line 1: names need double quotes, which the shell may have removed"),
        ("['a', 'b']", "line 1: invalid character"),
        ("[1, 2", "it ends too early"),
        ('{"says": "the "best" one"}', "line 1: expected ',' or '}'"),
        ('{"at": 18:00}', "line 1: expected ',' or '}'"),
        ("{“limit”: 5}", "line 1: names need double quotes"),
    ],
)
def test_malformed_json_is_rejected(cli, key, tmp_path, value, wrong):
    """Otherwise readers would unexpectedly get a string. `--text` still sends the value as a string."""
    file = tmp_path / "value"
    file.write_text(value)

    refused = cli("cache", "put", key, f"@{file}")

    assert (2, True) == (refused.exit_code, f"{file} looks like JSON but is invalid ({wrong}" in refused.stderr)
    assert value == value_of(value, is_text=True)


@pytest.mark.parametrize("value", ["[1e999]", '{"limit": -1e999}', f"[{'9' * 5000}]"], ids=["list", "map", "int"])
def test_json_number_out_of_range_is_rejected_with_that_reason(value):
    with pytest.raises(click.BadParameter, match="has a number that is out of range"):
        value_of(value)


@pytest.mark.parametrize(
    ("text", "is_taken"), [("", False), ("<html>", False), ("1\n2", True), ('{"a": {{ a }}}', True)]
)
def test_json_file_must_at_least_resemble_json(tmp_path, text, is_taken):
    """The file may be the result of a failed download."""
    file = tmp_path / "value.json"
    file.write_text(text)

    with nullcontext() if is_taken else pytest.raises(click.BadParameter, match="looks like JSON"):
        assert text == value_of(f"@{file}")


@pytest.mark.parametrize(
    "text",
    ["{hello}", "{{ name }}", '{"a": {{ a }}}', "{a,b}.txt", "{1,2}", '{"a","b"}', "{price:.2f}", "{0:N2}", "{",
     '{job="api"}', '{"a:b"}', "{ user { name } }", "{http://a/b}", "{title: A}\nwords", '{"a":1}\n{"a":',
     "[section]\na = 1",
     "[[tables]]\na = 1", "[ ] to do", "[x] done", "[1] 5", "[1,10)", "[2026-01-01,2026-02-01]", "[12:34:56]",
     "[10.0.0.1]", "[error: disk]", "[#7] mended", "[/etc/hosts]", "[0-9]+", "[a, b]", '[ "$a" = 1 ]', '["a"] b',
     "[[1], [2]] is it", "[link](a)", '{"a": ${A}}'],
)  # fmt: skip
def test_plain_text_in_brackets_stays_text(text):
    assert text == value_of(text)


@pytest.mark.parametrize(
    "value", ["1.10", "1234e56", "0e12345", '{"price": 3.10, "id": [12345678901234567890.123456789, 1]}']
)
def test_numbers_are_printed_exactly_as_written(cli, key, value):
    printed(cli("cache", "put", key, value))
    printed(cli("queue", "send", key, value))

    assert value == printed(cli("cache", "get", key))
    assert f'"val": {value}' in printed(cli("cache", "get", key, "--json"))
    assert value == printed(cli("queue", "receive", key, "--ack"))


def test_text_option_keeps_json_like_values_as_strings(cli, key, tmp_path):
    (tmp_path / "number").write_text("007\n")
    for given in ("7", f"@{tmp_path}/number"):
        printed(cli("queue", "send", key, "--text", given))

    told = json.loads(printed(cli("queue", "peek", key, "--json")))

    assert ["7", "007"] == [each["payload"] for each in told["messages"]]


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
def test_file_with_an_undetectable_encoding_is_rejected(cli, key, tmp_path, encoding):
    """Without a byte order mark, the file looks like binary data."""
    file = tmp_path / "value"
    file.write_text('{"limit": 5}', encoding)

    refused = cli("cache", "put", key, f"@{file}")

    assert (2, True) == (refused.exit_code, "is not valid UTF-8" in refused.stderr)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-32"])
def test_input_with_a_byte_order_mark_is_decoded(cli, key, encoding):
    """PowerShell writes a byte order mark, which is not part of the value."""
    printed(cli("cache", "put", key, "-", stdin='{"name": "Zoë"}\r\n'.encode(encoding)))

    assert {"name": "Zoë"} == json.loads(printed(cli("cache", "get", key)))


def test_redirected_output_is_utf8_with_unix_line_endings(monkeypatch):
    """By default, Windows uses a legacy encoding and CRLF for files and pipes."""
    printed_to = BytesIO()
    monkeypatch.delenv("PYTHONIOENCODING", raising=False)
    monkeypatch.setattr(sys, "stdout", TextIOWrapper(printed_to, "cp1252", newline="\r\n"))

    choose(lambda: None)
    print("Zoë\nłódź", flush=True)

    assert "Zoë\nłódź\n".encode() == printed_to.getvalue()


@pytest.mark.long
def test_closed_standard_input_gives_a_short_error(node):
    done = shell(node, "mufakat queue send q - <&-")

    assert (2, True) == (done.returncode, "Standard input cannot be read" in done.stderr), done.stderr


@pytest.mark.parametrize(
    ("arguments", "told"),
    [
        (("lock", "acquire", "\udcff"), "not valid UTF-8"),
        (("cache", "put", "a", "\udcff"), "not valid UTF-8"),
        (("cache", "put", "a", "-"), "standard input is not valid UTF-8"),
        (("cache", "put", "a", "@there/is/none"), "there/is/none: No such file"),
        (("cache", "put", "a", "[" * 1_000_000 + "]" * 1_000_000), "nested too deeply"),
        (("cache", "put", "a", "-15"), "Put a negative number at the end, after `--`"),
        (("lock", "acquire", "a", "--ttl", "inf"), "'inf' is not a number of seconds above 0"),
        (("lock", "acquire", "a", "--wait", "3601"), "at most 3600 seconds"),
        (("lock", "acquire", "a", "--wait", "1h1s"), "at most 3600 seconds"),
        (("lock", "acquire", "a", "--ttl", "0m"), "'0m' is not a number of seconds above 0"),
        (("lock", "acquire", ""), "`key` is empty"),
        (("lock", "acquire", "a", "--owner", ""), "`client_id` is empty"),
        (("lock", "acquire", "a", "--ttl", "1e99"), "`ttl` must be at most"),
        (("lock", "acquire", "a", "--token", "secret\n"), "perhaps a trailing newline"),
        (("lock", "acquire", "a", "--token", "secret\n"), "Invalid value for --token: "),
        (("lock", "acquire", "a", "--ca", "/there/is/none"), "Invalid value for --ca: "),
        (("lock", "run", "", "--", "true"), "`key` is empty"),
        (("lock", "run", "a"), "COMMAND"),
        (("lock", "run", "--ttl", "1e99", "a", "--", "true"), "`ttl` must be at most"),
        (("lock", "run", "--nodes", "ftp://a", "a", "--", "true"), "is not a node address"),
        (("lock", "run", "--take", "2", "a", "--", "true"), "must be from 1 to `slots`"),
        # With a constant period, the job would run once and then silently never again.
        (("lock", "run", "--once", "daily", "a", "--", "true"), "has no number"),
        (("lock", "list", "--node", "ftp://a"), "Invalid value for --node: `ftp://a` is not a node address"),
        (("queue", "send", "a", "b", "--key", ""), "1 to 128 printable ASCII characters"),
        (("queue", "send", "a", "b", "--delay", "99999999999"), "at most 31622400 seconds"),
        (("queue", "send", "a", "b", "--at", "25:00"), "'25:00' is not a time such as 08:00"),
        (("queue", "run", "a", "--idle", "1", "--", "cat"), "`--idle` comes after it"),
        (("queue", "run", "a", "--", __file__), "test_commands.py` cannot be run"),
    ],
)
def test_invalid_command_argument_gives_a_helpful_error(cli, arguments, told):
    wrong = cli(*arguments, stdin=b"\xff")

    assert 2 == wrong.exit_code
    assert told in wrong.stderr


def test_long_listing_fetches_several_pages(cli, key, monkeypatch):
    monkeypatch.setattr(asking, "PAGE_MAX", 2)
    for number in range(5):
        cli("cache", "put", f"{key}{number}", "x")

    told = json.loads(printed(cli("cache", "lines", "--prefix", key, "--limit", "4", "--json")))

    assert [f"{key}{number}" for number in range(4)] == [each["key"] for each in told["lines"]]
    assert f"{key}3" == told["next"]


@pytest.mark.parametrize("sharers", [[], ["node1", "node3"]])
def test_listing_names_the_sharers_if_there_are_any(cli, monkeypatch, sharers):
    monkeypatch.setattr(asking.Cluster, "read", lambda *_, **__: {"lines": [], "next": None, "sharers": sharers})
    # Notes appear only on a terminal.
    monkeypatch.setattr("mufakat_cli.cache.note", showing.warn)

    done = cli("cache", "lines")

    assert (0, ", ".join(sharers)) == (done.exit_code, done.stderr.partition("share every line: ")[2].strip())


def test_control_characters_and_markup_in_names_are_escaped(cli, key):
    """This covers terminal escape sequences and the markup of the `rich` library."""
    printed(cli("cache", "put", f"{key}[red]:smile:\u202e", "x"))

    assert f"{key}[red]:smile:\\u202e " in printed(cli("cache", "lines", "--prefix", key))
    assert "a\\u001b[31mb\\u009bc\n" == showing.visible("a\x1b[31mb\x9bc\n", keep="\n")


# Node status


def test_unreachable_member_is_listed_in_the_status():
    """The other nodes report its membership."""

    def group(role: str, term: int, leader: str) -> dict[str, Any]:
        members = {"voters": ["a", "b", "c"], "learners": []}
        return {"role_name": role, "term": term, "leader": leader, "commit_index": 1, **members}

    told = {
        "a": {"id": "a", "groups": {"lock": group("follower", 2, "b")}, "not_ready": {"lock": "5 behind"}},
        "b": {"id": "b", "groups": {"lock": group("leader", 2, "b")}, "refused": {"cache": "damaged"}},
        "c": SILENT,
        "d": {"id": "d", "groups": {"lock": group("follower", 1, "c")}},
    }

    view = view_of(told)
    found = view.replicas

    assert ["unready", "running", "away", "removed"] == [member.state for member in found if member.group == "lock"]
    assert ["b"] == [member.node for member in found if member.group == "cache"]
    assert "b" == view.leader_of("lock")
    assert None is view.leader_of("cache")


def test_status_works_over_the_client_port(cli):
    """The table and the JSON document have the same form as in the server's own `status` command."""
    document = json.loads(printed(cli("status", "--json")))

    assert 3 == len(re.findall("^node1 .* running .* leader ", printed(cli("status")), re.MULTILINE))
    assert ("node1", "running", "leader") == tuple(document["nodes"][0][name] for name in ("id", "state", "role"))


# Finding the cluster


@pytest.mark.parametrize(("command", "code"), [("lock list", 4), ("lock run a -- true", 125)])
def test_missing_cluster_address_gives_instructions(tmp_path, command, code):
    lost = CliRunner(env={"MUFAKAT_HOME": str(tmp_path)}).invoke(DATA, command)

    assert (code, "", 1) == (lost.exit_code, lost.stdout, lost.stderr.count("\n"))
    assert all(each in lost.stderr for each in ("`mufakat up`", "--node", "MUFAKAT_NODES"))


@pytest.mark.long
@pytest.mark.parametrize("command", ["lock list", "queue run --idle 0.05 q -- cat"])
def test_unreachable_cluster_gives_a_one_line_error(monkeypatch, nowhere, command):
    # The first connection attempt must fail within this time, even if the test process pauses.
    monkeypatch.setattr(asking, "TIMEOUT_SECONDS", 2.0)

    away = CliRunner(env={"MUFAKAT_NODES": nowhere}).invoke(DATA, command)

    assert (4, 1) == (away.exit_code, away.stderr.count("\n"))
    assert away.stderr.endswith(f"({nowhere}: Connection refused).\n")


@pytest.mark.parametrize(
    ("error", "code", "told"),
    [
        (mufakat.Refused("pass `token=`", reason="unauthenticated"), 1, "--token"),
        (mufakat.Overloaded("Send less."), 1, "Send less."),
        (mufakat.Deadlock("You would wait for ever."), 3, "You would wait for ever."),
        (mufakat.Unavailable("Nobody leads."), 4, "Nobody leads."),
        (mufakat.OutcomeUnknown("Look before you do it again."), 6, "Look before you do it again."),
    ],
    ids=lambda value: type(value).__name__ if isinstance(value, Exception) else "",
)
def test_each_library_error_maps_to_its_exit_code(error, code, told, nowhere):
    async def fail(_: mufakat.Client) -> None:
        raise error

    with asking.Cluster((nowhere,), None) as cluster, pytest.raises(CommandFailed, match=told) as ended:
        cluster.run(fail)

    assert code == ended.value.exit_code


# Help, completion, docs


@pytest.mark.parametrize(
    ("arguments", "meant"),
    [
        (("statsu",), "'status' or 'start'"),
        # By spelling alone, the suggestions would be `pause` and `get`.
        (("queue", "push"), "'send'"),
        (("cache", "set"), "'put'"),
    ],
)
def test_mistyped_command_gets_a_suggestion(arguments, meant):
    commands = AllCommands(click.Group(commands={"start": click.Command("start")}))

    refused = CliRunner().invoke(commands, arguments)

    assert 2 == refused.exit_code
    assert refused.stderr.endswith(f"No such command '{arguments[-1]}'. Did you mean {meant}?\n")


@pytest.mark.long
def test_help_and_completion_do_not_import_the_library():
    """The library and aiohttp are slow to load."""
    program = (
        "import sys; from mufakat_cli import entry\n"
        "try: entry.main()\n"
        "finally: print({'aiohttp', 'mufakat', 'rich'} & set(sys.modules))"
    )

    for arguments in (["--help"], ["lock", "--help"], ["completion", "bash"]):
        assert subprocess.check_output([sys.executable, "-c", program, *arguments], text=True).endswith("\nset()\n")


@pytest.mark.long
@pytest.mark.parametrize(
    "shell", ["bash", *(pytest.param(each, marks=pytest.mark.nightly) for each in ("zsh", "fish", "powershell"))]
)
def test_completion_includes_client_and_server_commands(shell):
    asked = {"_MUFAKAT_COMPLETE": f"{shell}_complete", "COMP_WORDS": "mufakat ", "COMP_CWORD": "1"}
    if shell == "fish":
        asked["COMP_CWORD"] = ""

    told = subprocess.check_output([MUFAKAT], env={**os.environ, **asked}, text=True)

    assert {"lock", "up"} <= set(re.findall(r"[\w-]+", told))
    assert "_MUFAKAT_COMPLETE" in CliRunner().invoke(DATA, ["completion", shell]).stdout


def test_docs_list_every_command_and_exit_code():
    table = PAGE.partition("## Client commands")[2].partition("\n## ")[0]
    named = set()
    for row in re.findall(r"^\| `mufakat (.+?) \|", table, re.MULTILINE):
        group, _, rest = row.partition(" ")
        named |= {f"{group} {verb}" for verb in re.findall(r"[\w-]+", rest)} or {group.strip("`")}
    commands = set()
    for name in COMMANDS:
        command = DATA.get_command(click.Context(DATA), name)
        commands |= {f"{name} {verb}" for verb in command.commands} if isinstance(command, click.Group) else {name}

    told = re.findall(r"^\| (\d+) \|", PAGE.partition("## Exit codes")[2].partition("\n## ")[0], re.MULTILINE)

    assert commands == named
    assert ["0", "1", "2", "3", "4", "5", "6", "130"] == told


@pytest.mark.parametrize(
    "page",
    [
        pytest.param("clients/cli.md", marks=pytest.mark.long),
        pytest.param("reference/lock-rules.md", marks=pytest.mark.long),
        pytest.param("guides/recipes.md", marks=pytest.mark.nightly),
    ],
)
def test_shell_examples_in_the_docs_print_the_documented_output(node, page):
    """All examples of a page run in order in one shell."""
    script = "".join(code_blocks(page, "sh"))
    assert "# -> " in script

    done = interpreters.run_script(re.sub(r"MUFAKAT_NODES=\S+", f"MUFAKAT_NODES={node}", script), variables_for(node))

    assert (0, re.findall("# -> (.+)$", script, re.MULTILINE)) == (done.returncode, done.stdout.splitlines()), done


@pytest.mark.long
def test_cron_job_on_several_hosts_runs_once(node):
    """Uses the crontab line of docs/guides/locks.md. Each host finishes before the next host starts."""
    (crontab,) = code_blocks("guides/locks.md", "text")
    command = crontab.splitlines()[-1].removeprefix("0 2 * * *").replace("send-invoices", "echo sent")

    runs = [interpreters.run_script(command, variables_for(node)) for _ in range(2)]

    assert [(0, "sent\n"), (0, "")] == [(run.returncode, run.stdout + run.stderr) for run in runs]
