"""Tests that the command line passes colour codes and bytes on unchanged."""

import os
import pty
import subprocess

import pytest

import mufakat.sync
from tests.library import interpreters
from tests.library.adapters import MUFAKAT

DATA = b"\xef\xbb\xbfGIF89a\x00\xff\x1b[0m\r\n"
COLOURED = "build \x1b[31mfailed\x1b[0m"


def test_colour_codes_reach_a_pipe(cli, key):
    cli("cache", "put", key, COLOURED)
    cli("queue", "send", key, COLOURED)

    assert f"{COLOURED}\n" == cli("cache", "get", key).stdout == cli("queue", "receive", key, "--ack").stdout


def test_raw_input_is_a_file_standard_input_or_the_argument(cli, key, tmp_path):
    (tmp_path / "file").write_bytes(DATA)

    for given, expected in ((f"@{tmp_path / 'file'}", DATA), ("-", DATA), ("[1]", b"[1]"), ("", b"")):
        assert 0 == cli("cache", "put", "--raw", key, given, stdin=DATA).exit_code
        assert expected == cli("cache", "get", "--raw", key).stdout_bytes


def test_a_set_of_queues_gives_the_same_output_as_one_queue(cli, key):
    for _ in range(2):
        cli("queue", "send", "--raw", key, "abc")

    assert b"abc" == cli("queue", "receive", "--strict", key, "--ack", "--raw").stdout_bytes
    assert f'{key}\t{{"$bytes": "YWJj"}}\n' == cli("queue", "receive", "--strict", key, "--ack").stdout


def test_a_schedule_takes_bytes(cli, key, node):
    cli("queue", "schedule", "--raw", "--every", "1d", key, key, "-", stdin=DATA)

    with mufakat.sync.connect(node) as client:
        assert [DATA] == [each.payload for each in client.queue(key).schedules()]
        client.queue(key).unschedule(key)


@pytest.mark.long
@pytest.mark.parametrize(("options", "expected"), [(["--raw"], b"\xff\n"), ([], b'{"$bytes": "/wo="}\n')], ids=len)
def test_a_command_reads_bytes_or_their_json(cli, key, node_in_environment, options, expected):
    cli("queue", "send", "--raw", key, "-", stdin=b"\xff\n")

    command = ["mufakat", "queue", "run", *options, "--idle", "0", key, "--", "cat"]
    assert expected == interpreters.run(command, text=False, check=True).stdout


@pytest.mark.parametrize(
    "words",
    ["cache put KEY a --text", "cache get KEY --json", "queue send KEY a --lines", "queue receive KEY",
     "queue receive KEY --ack --max 2", "queue receive KEY --ack --json"],
)  # fmt: skip
def test_options_that_contradict_raw_are_refused(cli, words):
    result = cli(*words.split(), "--raw")

    assert 2 == result.exit_code and "--raw" in result.output


def test_the_first_page_of_a_redis_collection_is_not_printed_as_its_bytes(cli, key):
    cli("cache", "put", key, '{"$type": "bitmap", "length": 9000000, "items": []}')

    result = cli("cache", "get", "--raw", key)

    assert 1 == result.exit_code and "Redis bitmap" in result.output


@pytest.mark.long
def test_bytes_cannot_control_a_terminal(cli, key, node_in_environment):
    cli("queue", "send", "--raw", key, "-", stdin=DATA)
    ends = pty.openpty()
    try:
        done = subprocess.run([MUFAKAT, "queue", "receive", key, "--ack", "--raw"], stdout=ends[1], check=False)
    finally:
        for each in ends:
            os.close(each)

    assert 2 == done.returncode
    assert DATA == cli("queue", "receive", key, "--ack", "--raw").stdout_bytes
