"""Tests the protocol parsers of `make bench-peers` with recorded replies of the other systems."""

import pytest
from pamqp.commands import Basic
from pamqp.frame import marshal

from bench.systems import rabbitmq, redis

pytestmark = pytest.mark.long

ANSWERS = {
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
