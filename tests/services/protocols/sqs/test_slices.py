"""Tests the slices in which a node serves a long poll behind nginx."""

import aiohttp
import pytest

from mufakat_server.services.protocols.sqs import receiving
from tests.helpers import eventually
from tests.services.protocols.sqs.server import Sqs, code_of

AGAIN = "@mufakat"


@pytest.fixture(autouse=True)
def short_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(receiving, "SLICE_SECONDS", 0.2)


async def poll(sqs: Sqs, url: str, waited: str) -> tuple[str | None, list[str]]:
    """Sends a long poll as nginx does. Returns the location of the redirect, and the bodies of the messages."""
    headers = {"X-Amz-Target": "AmazonSQS.ReceiveMessage", "Mufakat-Waited": waited}
    asked = {"QueueUrl": url, "WaitTimeSeconds": 20}
    async with aiohttp.request("POST", f"http://127.0.0.1:{sqs.port}", json=asked, headers=headers) as response:
        assert response.status == 200
        messages = (await response.json(content_type=None)).get("Messages", [])
        return response.headers.get("X-Accel-Redirect"), [each["Body"] for each in messages]


@pytest.mark.long
@pytest.mark.parametrize(("waited", "location"), [("0.000", AGAIN), ("19.7", AGAIN), ("19.9", None), ("25", None)])
async def test_empty_poll_is_continued_until_its_whole_wait_is_over(sqs: Sqs, waited, location) -> None:
    assert await poll(sqs, await sqs.queue(), waited) == (location, [])


async def test_message_ends_the_poll(sqs: Sqs) -> None:
    url = await sqs.queue()
    await sqs.send_message(QueueUrl=url, MessageBody="1")

    assert await poll(sqs, url, "0.000") == (None, ["1"])


@pytest.mark.long
async def test_slice_that_ends_during_a_dequeue_requeues_the_message(sqs: Sqs) -> None:
    url = await sqs.queue()
    await sqs.send_message(QueueUrl=url, MessageBody="1")
    applied = len(sqs.node.applied)
    sqs.node.open.clear()

    assert await poll(sqs, url, "0.000") == (AGAIN, [])

    sqs.node.open.set()
    await eventually(lambda: len(sqs.node.applied) == applied + 2)
    (message,) = await sqs.received(url)
    assert message["Attributes"]["ApproximateReceiveCount"] == "1"


@pytest.mark.parametrize("waited", ["soon", "-1", "nan", "1e3"])
async def test_invalid_waiting_time_is_rejected(sqs: Sqs, waited) -> None:
    url = await sqs.queue()
    sqs.add_headers({"Mufakat-Waited": waited})

    assert await code_of(sqs.received(url)) == "InvalidParameterValue"
