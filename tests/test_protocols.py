"""Tests the building blocks of `make bench-peers`: the protocol parsers for other systems, and the ratios.

The tests use recorded replies and do not start these systems.
"""

import pytest
from pamqp.commands import Basic
from pamqp.frame import marshal

from bench.comparisons import PEERS, Row
from bench.peers import show
from bench.results import Point
from bench.systems import WRITE, nats, rabbitmq, redis
from bench.systems.mufakat import Mufakat

ANSWERS = {
    "NATS, a line": (nats.answer_length, b"PONG\r\n"),
    "NATS, an acknowledgement": (nats.answer_length, b'MSG _INBOX.5 1 26\r\n{"stream":"bench","seq":1}\r\n'),
    "NATS, a message with line ends": (
        nats.answer_length,
        b"MSG bench 1 $JS.ACK.bench.workers.1.1.1.1797739942050932719.0 5\r\n\r\n1\r\n\r\n",
    ),
    "NATS, an empty message": (nats.answer_length, b"MSG _INBOX.5 1 0\r\n\r\n"),
    "Redis, a number": (redis.answer_length, b":1\r\n"),
    "Redis, a string": (redis.answer_length, b"$15\r\n1797739942649-0\r\n"),
    "Redis, nothing": (redis.answer_length, b"$-1\r\n"),
    "Redis, a message of a stream": (
        redis.answer_length,
        b"*1\r\n*2\r\n$5\r\nqueue\r\n*1\r\n*2\r\n$15\r\n1797739942649-0\r\n*2\r\n$5\r\nvalue\r\n$5\r\n\r\n1\r\n\r\n",
    ),
    "RabbitMQ, a confirmation": (
        rabbitmq.answer_length,
        b"\x01\x00\x01\x00\x00\x00\r\x00<\x00P\x00\x00\x00\x00\x00\x00\x00\x05\x00\xce",
    ),
}


@pytest.mark.parametrize(("answer_length", "answer"), ANSWERS.values(), ids=ANSWERS)
def test_answer_length_finds_the_end_of_a_reply(answer_length, answer):
    """The length is 0 while the reply is incomplete, and it ignores the bytes after the reply."""
    assert [answer_length(answer[:arrived]) for arrived in range(len(answer))] == [0] * len(answer)
    assert answer_length(answer) == len(answer)
    assert answer_length(answer + answer[:7]) == len(answer)


def test_a_nats_ping_gets_a_pong():
    """NATS disconnects a client that ignores a PING, and the PING may arrive before the expected reply."""
    work = nats.put(1)(b"inbox")

    assert next(work) == b"PUB bench inbox 1\r\n\0\r\n"
    assert work.send(b"PING\r\n") == b"PONG\r\n"
    with pytest.raises(StopIteration):
        work.send(b'MSG inbox 1 26\r\n{"stream":"bench","seq":1}\r\n')


def test_a_batch_is_done_when_all_its_messages_are_confirmed():
    """RabbitMQ confirms messages one by one or several at once, in any order."""

    def confirmation(number: int, *, several: bool) -> bytes:
        return marshal(Basic.Ack(number, several), 1)

    work = rabbitmq.confirmed(b"messages", range(11, 15))

    assert next(work) == b"messages"
    assert work.send(confirmation(14, several=False)) == b""
    assert work.send(confirmation(12, several=True)) == b""
    with pytest.raises(StopIteration):
        work.send(confirmation(13, several=False))


def test_each_comparison_uses_a_workload_that_both_systems_support():
    """Each row also needs a unique name, which the report uses to find its measurements."""
    rows = [(peer, row) for peer in PEERS for row in peer.rows()]

    assert len({row.name for _, row in rows}) == len(rows)
    assert [row.name for _, row in rows if row.ours not in Mufakat.works] == []
    assert [row.name for peer, row in rows if row.theirs not in peer.system.works] == []


@pytest.mark.parametrize(("users", "ratio"), [(1, "0.50"), (64, "2.00")])
def test_a_ratio_is_our_value_divided_by_theirs(users, ratio):
    """The ratio compares latency for one user and throughput for more users. Here Mufakat is twice as fast."""
    row = Row(name="row", ours=WRITE, theirs=WRITE, users=users)
    ours, theirs = (
        Point(
            scenario="row",
            system="",
            work=WRITE,
            users=users,
            per_second=1 / time,
            **dict.fromkeys(("p50", "p90", "p99", "p999"), time),
        )
        for time in (0.001, 0.002)
    )

    assert f"{ratio}  {ratio} to {ratio}" in show(row, [(ours, theirs)] * 3)
