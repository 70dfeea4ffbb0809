"""Tests sending and receiving messages with boto3."""

import json
from uuid import UUID

import pytest

from mufakat_server.services.queue.replicated import delays
from mufakat_server.services.sqs.addresses import arn_of
from tests.services.sqs.server import Sqs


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
        sqs.host.cluster.id = cluster
        sent = await sqs.send_message(QueueUrl=url, MessageBody="1")
        (message,) = await sqs.received(url)
        assert message["MessageId"] == sent["MessageId"] == str(UUID(sent["MessageId"]))
        ids.append(sent["MessageId"])
    assert [each[13:] for each in ids] == [f"-8000-8000-00000000000{number}" for number in (1, 2, 3)]
    assert len({each[:13] for each in ids}) == 3


async def test_deleted_message_is_removed_and_released_message_is_redelivered(sqs: Sqs) -> None:
    url = await sqs.queue()
    entries = [{"Id": str(number), "MessageBody": str(number)} for number in range(3)]
    assert len((await sqs.send_message_batch(QueueUrl=url, Entries=entries))["Successful"]) == 3
    first, second, third = await sqs.received(url)

    await sqs.delete_message(QueueUrl=url, ReceiptHandle=first["ReceiptHandle"])
    await sqs.give_back(url, second)
    entries = [{"Id": "a", "ReceiptHandle": third["ReceiptHandle"]}, {"Id": "b", "ReceiptHandle": "no"}]
    answer = await sqs.delete_message_batch(QueueUrl=url, Entries=entries)
    sqs.node.log.advance(5)

    assert [each["Id"] for each in answer["Successful"]] == ["a"]
    assert [(each["Id"], each["Code"]) for each in answer["Failed"]] == [("b", "ReceiptHandleIsInvalid")]
    (again,) = await sqs.received(url)
    assert again["Body"] == "1"
    assert again["Attributes"] == {**second["Attributes"], "ApproximateReceiveCount": "2"}
    # Deleting with an old receipt handle succeeds but removes nothing.
    await sqs.delete_message(QueueUrl=url, ReceiptHandle=second["ReceiptHandle"])
    with pytest.raises(sqs.exceptions.MessageNotInflight):
        await sqs.change_message_visibility(QueueUrl=url, ReceiptHandle=second["ReceiptHandle"], VisibilityTimeout=5)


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


async def test_fifo_queue_keeps_the_order_of_each_message_group(sqs: Sqs) -> None:
    url = await sqs.queue("jobs.fifo", FifoQueue="true", ContentBasedDeduplication="true")
    sent = [
        await sqs.send_message(QueueUrl=url, MessageBody=body, MessageGroupId=group)
        for body, group in (("a1", "a"), ("a2", "a"), ("b1", "b"), ("a1", "a"))
    ]
    assert sent[3]["MessageId"] == sent[0]["MessageId"], "the same body within five minutes"
    assert sent[0]["SequenceNumber"] < sent[1]["SequenceNumber"] < sent[2]["SequenceNumber"]

    (first,) = await sqs.received(url, MaxNumberOfMessages=1)
    (other,) = await sqs.received(url)
    assert (first["Body"], other["Body"]) == ("a1", "b1")
    assert first["Attributes"]["MessageGroupId"] == "a"
    assert len(first["Attributes"]["MessageDeduplicationId"]) == 64
    await sqs.delete_message(QueueUrl=url, ReceiptHandle=first["ReceiptHandle"])
    assert [each["Body"] for each in await sqs.received(url)] == ["a2"]


async def test_zero_delay_does_not_overtake_the_message_group(sqs: Sqs) -> None:
    """Some programs send 0 to mean the queue's default delay."""
    url = await sqs.queue("jobs.fifo", FifoQueue="true", DelaySeconds="900")
    for body, delay in (("1", {}), ("2", {"DelaySeconds": 0})):
        await sqs.send_message(
            QueueUrl=url, MessageBody=body, MessageGroupId="a", MessageDeduplicationId=body, **delay
        )
    assert await sqs.received(url) == []


@pytest.mark.parametrize(("old_s", "new_s"), [(900, 0), (900, 60), (60, 900)])
async def test_a_new_delay_applies_to_the_messages_in_a_fifo_queue(
    sqs: Sqs, monkeypatch: pytest.MonkeyPatch, old_s: int, new_s: int
) -> None:
    """Amazon SQS behaves the same way. The message group keeps its order."""
    monkeypatch.setattr(delays, "DUE_ALONE_MAX", 1)
    url = await sqs.queue("jobs.fifo", FifoQueue="true", ContentBasedDeduplication="true", DelaySeconds=str(old_s))
    for body in "12":
        await sqs.send_message(QueueUrl=url, MessageBody=body, MessageGroupId="a")

    await sqs.set_queue_attributes(QueueUrl=url, Attributes={"DelaySeconds": str(new_s)})
    await sqs.send_message(QueueUrl=url, MessageBody="3", MessageGroupId="a")

    if new_s:
        sqs.node.log.advance(new_s * 1_000 - 1_000)
        assert await sqs.received(url) == []
        sqs.node.log.advance(1_000)
    assert [each["Body"] for each in await sqs.received(url)] == ["1", "2", "3"]


async def test_a_new_delay_does_not_apply_to_the_messages_in_a_standard_queue(sqs: Sqs) -> None:
    url = await sqs.queue(DelaySeconds="900")
    await sqs.send_message(QueueUrl=url, MessageBody="1")

    await sqs.set_queue_attributes(QueueUrl=url, Attributes={"DelaySeconds": "0"})
    await sqs.send_message(QueueUrl=url, MessageBody="2")

    assert [each["Body"] for each in await sqs.received(url)] == ["2"]


async def test_dead_letters_follow_the_redrive_policy(sqs: Sqs) -> None:
    dead = await sqs.queue("dead")
    url = await sqs.queue(RedrivePolicy=json.dumps({"deadLetterTargetArn": arn_of("dead"), "maxReceiveCount": 2}))
    await sqs.send_message(QueueUrl=url, MessageBody="bad")
    for _ in range(2):
        (message,) = await sqs.received(url)
        await sqs.give_back(url, message)

    assert await sqs.received(url) == []
    (buried,) = await sqs.received(dead)
    assert (buried["Body"], buried["MessageId"]) == ("bad", message["MessageId"])
    assert buried["Attributes"]["DeadLetterQueueSourceArn"].endswith(":jobs")
    sources = await sqs.list_dead_letter_source_queues(QueueUrl=dead)
    assert sources["queueUrls"] == [url]


async def test_late_delete_works_if_the_message_was_not_received_again(sqs: Sqs) -> None:
    """Otherwise a message that outlasts its visibility timeout would be processed again after its deletion."""
    url = await sqs.queue()
    for body in "12":
        await sqs.send_message(QueueUrl=url, MessageBody=body)
    first, second = await sqs.received(url)
    for message in (first, second):
        await sqs.give_back(url, message)

    await sqs.delete_message(QueueUrl=url, ReceiptHandle=first["ReceiptHandle"])
    entries = [{"Id": "2", "ReceiptHandle": second["ReceiptHandle"]}]
    await sqs.delete_message_batch(QueueUrl=url, Entries=entries)

    assert await sqs.received(url) == []
