"""Tests that 1 MiB of messages fits in every encoding, whatever the node's limit for a request is."""

import io
import json
from urllib.parse import urlencode

import aiohttp
import pytest

from mufakat_server.services.protocols.sqs.json_protocol import STRINGS_MAX
from mufakat_server.services.protocols.sqs.route import SEND_REQUEST_BYTES_MAX
from tests.services.protocols.sqs.server import serving_sqs

#: Eight of these bodies are 1 MiB.
BODY = "<" * (128 << 10)
FORM = {"Content-Type": "application/x-www-form-urlencoded"}


@pytest.fixture
async def sqs():
    async with serving_sqs(body_bytes_max=70_000, value_bytes_max=60_000) as served:
        yield served


async def post(sqs, headers, body, **options):
    address, data = f"http://127.0.0.1:{sqs.port}", io.BytesIO(body.encode())
    async with aiohttp.request("POST", address, data=data, headers=headers, **options) as response:
        return response.status, await response.text()


def target(operation):
    return {"X-Amz-Target": f"AmazonSQS.{operation}"}


@pytest.mark.long
@pytest.mark.parametrize("chunked", [None, True])
async def test_json_that_escapes_every_character(sqs, chunked):
    """The encoders of Go and .NET write six bytes for `<`."""
    url = await sqs.queue()
    entries = [{"Id": str(number), "MessageBody": BODY} for number in range(8)]
    body = json.dumps({"QueueUrl": url, "Entries": entries}).replace("<", "\\u003c")

    assert (await post(sqs, target("SendMessageBatch"), body, chunked=chunked))[0] == 200
    assert await sqs.bodies(url) == [BODY] * 8


@pytest.mark.long
async def test_query_protocol_that_escapes_every_character(sqs):
    url = await sqs.queue()
    fields = {"Action": "SendMessageBatch", "QueueUrl": url}
    for number in range(1, 9):
        entry = f"SendMessageBatchRequestEntry.{number}"
        fields |= {f"{entry}.Id": str(number), f"{entry}.MessageBody": BODY}

    assert (await post(sqs, FORM, urlencode(fields)))[0] == 200
    assert await sqs.bodies(url) == [BODY] * 8


@pytest.mark.parametrize(("operation", "limit"), [("SendMessage", SEND_REQUEST_BYTES_MAX), ("ListQueues", 70_000)])
async def test_larger_request_is_rejected(sqs, operation, limit):
    status, text = await post(sqs, target(operation), " " * (limit + 1))

    message = f"The request is over the limit of {limit} bytes; send less at a time."
    assert (status, json.loads(text)["message"]) == (400, message)


async def test_query_protocol_has_the_large_limit_only_for_sends(sqs):
    fields = {"Action": "UntagQueue", "QueueUrl": await sqs.queue(), "TagKey.1": "a" * 70_000}

    assert "over the limit of 70000 bytes" in (await post(sqs, FORM, urlencode(fields)))[1]


@pytest.mark.parametrize("ending", ["", "\\"])
async def test_many_small_values_are_rejected_before_they_are_decoded(sqs, ending):
    """Decoding them would block the leader long enough to start an election."""
    attributes = {f"{number}{ending}": {"DataType": ending} for number in range(STRINGS_MAX)}
    body = json.dumps({"QueueUrl": await sqs.queue(), "MessageBody": "1", "MessageAttributes": attributes})

    assert "more than 5000 names and values" in (await post(sqs, target("SendMessage"), body))[1]


async def test_quotes_in_a_message_are_not_counted_as_values(sqs):
    assert "MessageId" in await sqs.send_message(QueueUrl=await sqs.queue(), MessageBody='\\"' * 100_000)
