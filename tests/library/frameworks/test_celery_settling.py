"""Tests how a Celery channel batches its acks."""

import asyncio
from concurrent.futures import Future

import pytest

import mufakat.sync
from mufakat._adapters.celery import settling


class Ack:
    def __init__(self, settler):
        self.sent, self.answer = Future(), Future()
        self.batch = settler.add(self._send())

    async def _send(self):
        self.sent.set_result(None)
        await asyncio.wrap_future(self.answer)


@pytest.fixture
def settler(nowhere):
    with mufakat.sync.connect(nowhere) as client:
        yield settling.Settler(client)


def test_acks_during_a_request_share_the_next_batch(settler, monkeypatch):
    monkeypatch.setattr(settling, "DELAY_SECONDS_MAX", 600)
    (first := Ack(settler)).sent.result(10)

    second, third = Ack(settler), Ack(settler)

    assert first.batch is not second.batch is third.batch
    assert (len(settler.pending), second.sent.done()) == (2, False)
    for each in (first, second, third):
        each.sent.result(10)
        each.answer.set_result(None)
    third.batch.result(10)


def test_unanswered_ack_does_not_hold_back_the_next(settler):
    (first := Ack(settler)).sent.result(10)

    (second := Ack(settler)).answer.set_result(None)

    second.batch.result(10)
    assert not first.batch.done()
    first.answer.set_result(None)
