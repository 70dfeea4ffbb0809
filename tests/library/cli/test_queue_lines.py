"""Tests `mufakat queue send` with an input that has one value per line."""

import json

import pytest

from mufakat._values import forms

TEXT = '{"to": "Zoë\u2028"}\n\n[1]\n'


def payloads(cli, queue: str) -> list[object]:
    return [each["payload"] for each in json.loads(cli("queue", "peek", queue, "--json").stdout)["messages"]]


@pytest.mark.parametrize(
    "data",
    [TEXT.encode(), TEXT.replace("\n", "\r\n").encode("utf-16"), TEXT.replace("\n", "\r\ufeff").encode()],
    ids=["plain", "PowerShell", "concatenated"],
)
def test_each_line_becomes_a_message(cli, key, data):
    result = cli("queue", "send", "--lines", key, "-", stdin=data)

    assert (0, 2) == (result.exit_code, len(result.stdout.split()))
    assert [{"to": "Zoë\u2028"}, [1]] == payloads(cli, key)


def test_invalid_line_prevents_all_messages_unless_the_lines_are_text(cli, key):
    result = cli("queue", "send", "--lines", key, "-", stdin='1\n\n{"a": 1,}')
    cli("queue", "send", "--lines", "--text", key, "-", stdin='1\n\n{"a": 1,}')

    assert 2 == result.exit_code and "Standard input, line 3: " in result.stderr
    assert ["1", '{"a": 1,}'] == payloads(cli, key)


@pytest.mark.parametrize("data", ['[\n  {"a": 1},\n  {"a": 2}\n]\n', "\ufeff[1,\r\n2]", '{\n"a": 1}'])
def test_one_value_on_several_lines_is_explained(cli, key, data):
    result = cli("queue", "send", "--lines", key, "-", stdin=data.encode())

    assert 2 == result.exit_code and "Standard input is one JSON value on several lines" in result.stderr


def test_several_formatted_values_are_explained(cli, key):
    result = cli("queue", "send", "--lines", key, "-", stdin='{\r\n  "a": 1\r\n}\r\n{\r\n  "a": 2\r\n}\r\n')

    assert 2 == result.exit_code and "line 1: a value continues on the next line. `jq -c .`" in result.stderr


def test_failed_batch_is_named_and_a_key_prevents_duplicates(cli, key, monkeypatch):
    monkeypatch.setattr(forms, "BATCH_MAX", 2)
    words = ("queue", "send", "--lines", "--text", "--key", key, key, "-")

    failed = cli(*words, stdin="a\nb\n\n" + "c" * (2 << 20))
    repeated = cli(*words, stdin="a\nb\n\nc")

    assert failed.exit_code and "Sending stopped at line 4." in failed.stderr
    assert (0, ["a", "b", "c"]) == (repeated.exit_code, payloads(cli, key))


def test_full_batch_with_options_can_be_repeated_with_its_key(cli, key):
    words = ("queue", "send", "--lines", "--delay", "900", "--key", key, key, "-")

    first, again = (cli(*words, stdin="1\n" * 1_001) for _ in range(2))

    assert (0, first.stdout) == (again.exit_code, again.stdout)
    assert 1_001 == json.loads(cli("queue", "stats", key, "--json").stdout)["delayed"]


@pytest.mark.parametrize(
    ("name", "text", "options", "warns"),
    [
        ("a.jsonl", "{}\nbroken", (), True),
        ("a.txt", "{}\n{}", (), True),
        ("a.jsonl", "{}\n{}", ("--text",), False),
        ("a.txt", "Dear Arya,\nhello", (), False),
    ],
    ids=["by name", "by content", "text", "prose"],
)
def test_json_lines_without_the_option_are_one_message_with_a_warning(cli, key, tmp_path, name, text, options, warns):
    (tmp_path / name).write_text(text)

    result = cli("queue", "send", *options, key, f"@{tmp_path / name}")

    assert (0, warns, [text]) == (result.exit_code, "--lines" in result.stderr, payloads(cli, key))
