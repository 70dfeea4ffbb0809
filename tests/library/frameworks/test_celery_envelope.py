"""Tests that headers keep their types, and that the stored task stays a message that any reader understands."""

from datetime import date
from decimal import Decimal
from uuid import UUID

import pytest
from celery import Celery
from kombu import Queue

import mufakat.celery
import mufakat.sync
from tests.library.brokers import url_of

FIELDS = {"body", "content-encoding", "content-type", "headers", "properties"}
ID = UUID(int=7)


@pytest.fixture
def app(node):
    with Celery(broker=url_of(node), set_as_current=False) as made:
        yield made


def stored_in(node: str, queue: str) -> dict:
    with mufakat.sync.connect(node) as client, client.queue(queue).take(wait=5) as message:
        return message.payload


@pytest.mark.parametrize("options", [{}, {"expires": 60, "time_limit": 5, "headers": {"pair": (1, 2), 1: "a"}}])
def test_ordinary_task_is_stored_as_its_message(app, node, key, options):
    app.send_task("job", [Decimal(1)], queue=key, ignore_result=True, **options)

    assert set(stored_in(node, key)) == FIELDS


def test_typed_values_are_restored_and_are_text_for_other_readers(app, node, key):
    headers = {"price": Decimal("1.50"), "days": [date(2026, 1, 2)], "set": {1}}
    for _ in range(2):
        app.send_task("job", queue=key, ignore_result=True, headers=headers, task_id=ID)

    stored = stored_in(node, key)["headers"]
    with app.connection() as connection:
        message = Queue(key)(connection.default_channel).get(no_ack=True)

    assert ["1.50", ["2026-01-02"], str(ID)] == [stored["price"], stored["days"], stored["id"]]
    assert headers | {"set": [1]} == {name: message.headers[name] for name in headers}
    assert ID == message.headers["id"] == message.properties["correlation_id"]
