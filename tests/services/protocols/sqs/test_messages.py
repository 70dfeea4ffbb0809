"""Tests sending and receiving messages with boto3, beyond the single requests of `documented/`."""

from uuid import UUID

import pytest

from mufakat_server.services.queue.replicated.life_cycle import delays
from tests.services.protocols.sqs.server import Sqs


@pytest.mark.long
async def test_message_is_received_as_it_was_sent(sqs: Sqs) -> None:
    url = await sqs.queue()
    attributes = {
        "colour": {"DataType": "String", "StringValue": "blå"},
        "count": {"DataType": "Number", "StringValue": "1.50"},
        "plus": {"DataType": "Number", "StringValue": "+5"},
        "half": {"DataType": "Number", "StringValue": ".5"},
        "kind": {"DataType": "String.mail", "StringValue": "x"},
        "blob": {"DataType": "Binary", "BinaryValue": b"\0\xff"},
    }
    trace = {"AWSTraceHeader": {"DataType": "String", "StringValue": "Root=1-5759e988-bd862e3fe1be46a994272793"}}

    sent = await sqs.send_message(
        QueueUrl=url, MessageBody="hej\r\n å", MessageAttributes=attributes, MessageSystemAttributes=trace
    )
    (message,) = await sqs.received(url)

    assert message["MessageId"] == sent["MessageId"]
    assert (message["Body"], message["MD5OfBody"]) == ("hej\r\n å", sent["MD5OfMessageBody"])
    assert message["MessageAttributes"] == attributes
    assert message["MD5OfMessageAttributes"] == sent["MD5OfMessageAttributes"]
    told = message["Attributes"]
    assert told["AWSTraceHeader"] == trace["AWSTraceHeader"]["StringValue"]
    assert told["ApproximateReceiveCount"] == "1"
    assert told["SentTimestamp"] <= told["ApproximateFirstReceiveTimestamp"]


async def test_the_id_of_a_message_is_a_uuid(sqs: Sqs) -> None:
    """Spring Cloud AWS requires UUIDs. They differ between clusters, because consumers deduplicate by id."""
    url = await sqs.queue()
    ids = []
    for cluster in ("", "one", "two"):
        sqs.host.host_state.cluster.id = cluster
        sent = await sqs.send_message(QueueUrl=url, MessageBody="1")
        (message,) = await sqs.received(url)
        assert message["MessageId"] == sent["MessageId"] == str(UUID(sent["MessageId"]))
        ids.append(sent["MessageId"])
    assert [each[13:] for each in ids] == [f"-8000-8000-00000000000{number}" for number in (1, 2, 3)]
    assert len({each[:13] for each in ids}) == 3


async def test_redelivery_changes_only_the_receive_count_and_the_handle(sqs: Sqs) -> None:
    url = await sqs.queue()
    await sqs.send_message(QueueUrl=url, MessageBody="1")
    (first,) = await sqs.received(url)
    await sqs.give_back(url, first)
    sqs.node.log.advance(5)

    (again,) = await sqs.received(url)

    assert again["Attributes"] == {**first["Attributes"], "ApproximateReceiveCount": "2"}
    with pytest.raises(sqs.exceptions.MessageNotInflight):
        await sqs.change_message_visibility(QueueUrl=url, ReceiptHandle=first["ReceiptHandle"], VisibilityTimeout=5)


async def test_an_attribute_has_one_value(sqs: Sqs) -> None:
    """With two values, one would be lost and the checksum would cover the wrong one. An empty value is ignored."""
    url = await sqs.queue()
    for kind in ("String", "Binary"):
        both = {"x": {"DataType": kind, "StringValue": "x", "BinaryValue": b"x"}}
        with pytest.raises(sqs.exceptions.ClientError, match="no other value"):
            await sqs.send_message(QueueUrl=url, MessageBody="1", MessageAttributes=both)

    for empty in ({}, {"BinaryValue": b""}):
        text = {"x": {"DataType": "String", "StringValue": "x", **empty}}
        await sqs.send_message(QueueUrl=url, MessageBody="1", MessageAttributes=text)
    first, second = await sqs.received(url)
    assert first["MD5OfMessageAttributes"] == second["MD5OfMessageAttributes"]


async def test_trace_header_must_be_a_valid_string(sqs: Sqs) -> None:
    """With another value, the receiver would get a missing or different header."""
    url = await sqs.queue()
    for trace in (
        {"DataType": "Binary", "BinaryValue": b"x"},
        {"DataType": "String", "StringValue": "\x01"},
        {"DataType": "String.\x01", "StringValue": "x"},
        {"DataType": "String"},
    ):
        with pytest.raises(sqs.exceptions.ClientError):
            await sqs.send_message(QueueUrl=url, MessageBody="1", MessageSystemAttributes={"AWSTraceHeader": trace})


async def test_trace_context_of_the_request_is_the_default_trace_header(sqs: Sqs) -> None:
    """OpenTelemetry and X-Ray send only the HTTP header. A retry may have another span, and is still a retry."""
    url = await sqs.queue()
    own = {"MessageSystemAttributes": {"AWSTraceHeader": {"DataType": "String", "StringValue": "Root=own"}}}
    for call, trace, members in (("one", "Root=1", {}), ("one", "Root=2", {}), ("two", "Root=3", own)):
        sqs.add_headers({"X-Amzn-Trace-Id": trace, "amz-sdk-invocation-id": call})
        await sqs.send_message(QueueUrl=url, MessageBody="1", **members)

    assert [each["Attributes"]["AWSTraceHeader"] for each in await sqs.received(url)] == ["Root=1", "Root=own"]


async def test_fifo_queue_numbers_its_messages_and_identifies_them_by_a_hash(sqs: Sqs) -> None:
    url, bodies = await sqs.fifo_with(), ("a1", "a2", "b1", "a1")

    sent = [await sqs.send_message(QueueUrl=url, MessageBody=body, MessageGroupId=body[0]) for body in bodies]

    assert sent[3]["MessageId"] == sent[0]["MessageId"], "the same body within five minutes"
    assert sent[0]["SequenceNumber"] < sent[1]["SequenceNumber"] < sent[2]["SequenceNumber"]
    assert len((await sqs.received(url))[0]["Attributes"]["MessageDeduplicationId"]) == 64


async def test_zero_delay_does_not_overtake_the_message_group(sqs: Sqs) -> None:
    """Some programs send 0 to mean the queue's default delay."""
    url = await sqs.fifo_with("a1", DelaySeconds="900")

    await sqs.send_message(QueueUrl=url, MessageBody="a2", MessageGroupId="a", DelaySeconds=0)

    assert await sqs.received(url) == []


@pytest.mark.parametrize(("old_s", "new_s"), [(900, 0), (900, 60), (60, 900)])
async def test_a_new_delay_applies_to_the_messages_in_a_fifo_queue(sqs: Sqs, monkeypatch, old_s, new_s) -> None:
    """Amazon SQS behaves the same way. The message group keeps its order."""
    monkeypatch.setattr(delays, "DUE_ALONE_MAX", 1)
    url = await sqs.fifo_with("a1", "a2", DelaySeconds=str(old_s))

    await sqs.set_queue_attributes(QueueUrl=url, Attributes={"DelaySeconds": str(new_s)})
    await sqs.send_message(QueueUrl=url, MessageBody="a3", MessageGroupId="a")

    if new_s:
        sqs.node.log.advance(new_s * 1_000 - 1_000)
        assert await sqs.received(url) == []
        sqs.node.log.advance(1_000)
    assert await sqs.bodies(url) == ["a1", "a2", "a3"]


async def test_a_new_delay_does_not_apply_to_the_messages_in_a_standard_queue(sqs: Sqs) -> None:
    url = await sqs.queue(DelaySeconds="900")
    await sqs.send_message(QueueUrl=url, MessageBody="1")

    await sqs.set_queue_attributes(QueueUrl=url, Attributes={"DelaySeconds": "0"})
    await sqs.send_message(QueueUrl=url, MessageBody="2")

    assert await sqs.bodies(url) == ["2"]
