"""Tests the parser that splits a client's byte stream into commands."""

import tracemalloc
from random import Random
from unittest.mock import Mock

import pytest

from mufakat_server.services.protocols.redis.resp import parser as module
from mufakat_server.services.protocols.redis.resp.parser import (
    ARGUMENT_OVERHEAD_BYTES,
    TOO_LARGE,
    CommandParser,
    ProtocolError,
)
from tests.services.protocols.redis.tools import said
from tests.tiers import seeds


def new_parser(bytes_max, free_arguments=0):
    return CommandParser(lambda: (bytes_max, free_arguments))


def cut(parser, data, random=None):
    """Feeds the data to the parser and returns all commands. With `random`, the data is fed in random chunks."""
    found, at = [], 0
    while at < len(data):
        size = random.randint(1, 400) if random else len(data)
        parser.feed(data[at : at + size])
        at += size
        while (command := parser.next()) is not None or parser.chunks:
            found += [] if command is None else [command]
    return found


@pytest.mark.parametrize("seed", range(20))
def test_commands_are_parsed_correctly_from_random_chunks(seed):
    """Arguments are binary-safe, and an oversized command is skipped without affecting the others."""
    random = Random(seed)
    bytes_max = 2_000
    sizes = [[random.choice([0, 1, 5, 100, 3_000]) for _ in range(random.randint(1, 5))] for _ in range(40)]
    sent = [list(map(random.randbytes, each)) for each in sizes]

    parser = new_parser(bytes_max)
    found = cut(parser, b"".join(said(*words) for words in sent), random)

    assert found == [
        words if sum(len(word) + ARGUMENT_OVERHEAD_BYTES for word in words) <= bytes_max else TOO_LARGE
        for words in sent
    ]
    assert not parser.has_input


@pytest.mark.parametrize("seed", range(20))
def test_a_pipeline_of_similar_commands_is_parsed_correctly(seed):
    """The parser splits a uniform pipeline in one step. It must still handle a line break in an argument, a command
    of a different length and an incomplete command."""
    random = Random(seed)
    words = [b"", b"SET", b"*3", b"$3", b"xxx"]
    sent = [random.choices(words, k=3) for _ in range(30)]
    at = random.randrange(len(sent))
    sent[at] = random.choice([[b"GET", b"a"], [b"SET", b"a", b"x\r\ny"], [b"SET", b"a", b"x\r\n*3"], sent[at]])
    data = b"".join(said(*words) for words in sent)

    assert cut(new_parser(100_000), data) == sent
    split = random.randrange(len(data))
    parser = new_parser(100_000)
    assert cut(parser, data[:split]) + cut(parser, data[split:]) == sent


def test_a_bad_length_in_a_pipeline_fails_after_the_valid_commands():
    parser = new_parser(100_000)
    parser.feed(said("SET", "a", "b") * 9 + said("SET", "a", "b").replace(b"$3", b"$x") + said("SET", "a", "b") * 9)

    assert [parser.next() for _ in range(9)] == [[b"SET", b"a", b"b"]] * 9
    with pytest.raises(ProtocolError, match="bulk length"):
        parser.next()


@pytest.mark.parametrize(
    ("line", "words"),
    [
        (b"PING\r\n", [b"PING"]),
        (b"\r\n\n  set  a b\n", [b"set", b"a", b"b"]),
        (b"SET a \"two words\" 'x y'\r\n", [b"SET", b"a", b"two words", b"x y"]),
        ("SET a é\r\n".encode(), [b"SET", b"a", "é".encode()]),
        (b"*0\r\n*-1\r\nPING\r\n", [b"PING"]),
    ],
)
def test_inline_commands_are_parsed(line, words):
    assert cut(new_parser(1_000), line) == [words]


@pytest.mark.parametrize(
    ("data", "problem"),
    [
        (b"*x\r\n", "invalid multibulk length"),
        (b"*2147483648\r\n", "invalid multibulk length"),
        (b"*" + b"1" * 100, "invalid multibulk length"),
        (b"*1\r\n+PING\r\n", "expected"),
        (b"*1\r\n$-1\r\n", "invalid bulk length"),
        (b"*1\r\n$536870913\r\n", "invalid bulk length"),
        (b"SET a 'b\r\n", "unbalanced quotes"),
        (b"x" * 70_000, "too big inline request"),
        (b"POST / HTTP/1.1\r\n", "HTTP"),
        (b"GET / HTTP/1.1\r\n", "HTTP"),
        (b"Host: x\r\n", "HTTP"),
    ],
)
def test_malformed_input_is_a_protocol_error(data, problem):
    with pytest.raises(ProtocolError, match=problem):
        cut(new_parser(1_000), data)


def test_a_declared_length_allocates_no_memory():
    """The client declares a million arguments and 512 MB, but sends only 100 kB."""
    parser = new_parser(1_000)
    assert cut(parser, b"*1048576\r\n$536870912\r\n" + b"x" * 100_000) == []
    assert parser.held_bytes == 0


@pytest.mark.long
def test_a_long_argument_is_held_only_once():
    data = said("SET", "a", b"x" * 2_000_000)

    tracemalloc.start()
    found = cut(new_parser(10_000_000), data, Random(1))
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()

    assert found == [[b"SET", b"a", b"x" * 2_000_000]]
    assert peak < 2_600_000


def test_many_arguments_are_parsed_in_several_calls_and_count_without_overhead():
    parser = new_parser(50_000, 50_000)
    parser.feed(said(*[b"a"] * 50_000))

    assert [parser.next() for _ in range(3)] == [None, None, [b"a"] * 50_000]


def outcomes(parser, packets):
    """Returns the commands and a final protocol error. Every other packet arrives while the parser has input."""
    found = []
    try:
        for first in range(0, len(packets), 2):
            for packet in packets[first : first + 2]:
                parser.feed(packet)
            while (command := parser.next()) is not None or parser.chunks:
                found += [] if command is None else [command]
    except ProtocolError as error:
        return [*found, str(error)]
    return [*found, parser.has_input, parser.held_bytes - parser.returned_bytes]


@seeds(3, nightly=97)
def test_the_fast_paths_agree_with_the_normal_parser(seed, monkeypatch):
    random = Random(seed)
    words = {b"": 99, b"word": 500, b"*1": 50, b"$4": 50, b"\r": 50, b"\n": 50, b"a\r\n$1\r\nb": 1, b"x" * 1_500: 1}
    counts = random.choices(random.sample([0, 1, 2, 3, 26, 63, 64, 300], random.randint(1, 3)), k=30)
    data = b"".join(said(*random.choices(list(words), words.values(), k=count)) for count in counts)
    at = random.randrange(len(data))
    data = random.choice([data, data[:at], data[:at] + b"7" + data[at + 1 :]])
    size, limits = random.choice([30, 700, 5_000, 100_000]), random.choice([(1_000, 0), (1_000, 300), (10**6, 0)])
    packets = [data[at : at + size] for at in range(0, len(data), size)]

    monkeypatch.setattr(module, "SPLIT_BYTES_MAX", random.choice([50, 500, 16_000]))
    found = outcomes(new_parser(*limits), packets)
    monkeypatch.setattr(module, "SPLIT_BYTES_MAX", 0)

    assert found == outcomes(new_parser(*limits), packets)
    assert TOO_LARGE == []


@pytest.mark.parametrize(
    "data",
    [(said("PING") + b"PING\r\n") * 5_000, said("GET", "\r\n") * 5_000, said(*["a", "\r\n"] * 5_000)],
    ids=["inline", "pipeline", "arguments"],
)
def test_input_that_needs_the_normal_parser_is_split_only_once(data):
    parser = new_parser(10**6)
    parser._split_commands = commands = Mock(wraps=parser._split_commands)
    parser._split_arguments = arguments = Mock(wraps=parser._split_arguments)

    cut(parser, data)

    assert commands.call_count + arguments.call_count == 1
