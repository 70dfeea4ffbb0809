"""Tests queues, their attributes, tags and permissions with boto3."""

import asyncio
import json
from functools import partial
from typing import Any

import pytest

from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.queue.replicated.model.commands import Configure, Delete, EnqueueBatch
from tests.helpers import eventually
from tests.services.protocols.sqs.server import Sqs, ask, client_of, code_of


async def attributes_of(sqs: Sqs, url: str, *names: str) -> dict[str, str]:
    answer = await sqs.get_queue_attributes(QueueUrl=url, AttributeNames=list(names) or ["All"])
    return dict(answer.get("Attributes", {}))


async def test_queue_url_uses_the_scheme_of_the_proxy(sqs: Sqs) -> None:
    """Many SDKs send messages to the returned queue URL and ignore their configured endpoint."""
    assert await sqs.queue() == f"http://127.0.0.1:{sqs.port}/000000000000/jobs"
    sqs.add_headers({"X-Forwarded-Proto": "https, http"})
    assert await sqs.queue() == f"https://127.0.0.1:{sqs.port}/000000000000/jobs"


async def test_concurrent_request_does_not_recreate_a_deleted_queue(sqs: Sqs) -> None:
    """A lagging node or a pending request could otherwise create the queue again, without its attributes."""
    url = await sqs.queue()
    for asking in (
        partial(sqs.send_message, MessageBody="1"),
        partial(sqs.send_message_batch, Entries=[{"Id": "1", "MessageBody": "1"}]),
        partial(sqs.set_queue_attributes, Attributes={"DelaySeconds": "1"}),
        partial(sqs.tag_queue, Tags={"a": "1"}),
        partial(sqs.untag_queue, TagKeys=["a"]),
        partial(sqs.add_permission, Label="a", AWSAccountIds=["1"], Actions=["*"]),
    ):
        sqs.node.open.clear()
        proposed = sqs.node.proposed
        asked = asyncio.create_task(code_of(asking(QueueUrl=url)))
        await eventually(lambda before=proposed: sqs.node.proposed > before)
        sqs.node.apply(encode_command(Delete("jobs", force=True)))
        sqs.node.open.set()
        assert await asked == "AWS.SimpleQueueService.NonExistentQueue"
        assert await sqs.list_queues() == {}
        await sqs.queue()


async def test_queue_is_deleted_despite_a_concurrent_send(sqs: Sqs, monkeypatch: pytest.MonkeyPatch) -> None:
    """Deleting a large queue takes several entries, and messages can arrive between them."""
    monkeypatch.setattr("mufakat_server.services.queue.replicated.sweeps.scanning.SWEEP_PER_ENTRY_MAX", 1)
    url = await sqs.queue()
    for _ in range(3):
        await sqs.send_message(QueueUrl=url, MessageBody="1")
    apply, proposed = sqs.node.apply, sqs.node.proposed

    def apply_and_send(command: bytes) -> Any:
        answer = apply(command)
        if sqs.node.proposed == proposed + 1:
            apply(encode_command(EnqueueBatch((("jobs", b"1", 0, 0, 0),), begins=False)))
        return answer

    monkeypatch.setattr(sqs.node, "apply", apply_and_send)
    await sqs.delete_queue(QueueUrl=url)
    assert await sqs.list_queues() == {}


async def test_queue_that_is_created_during_a_delete_survives(sqs: Sqs, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("mufakat_server.services.queue.replicated.sweeps.scanning.SWEEP_PER_ENTRY_MAX", 1)
    url = await sqs.queue()
    for _ in range(3):
        await sqs.send_message(QueueUrl=url, MessageBody="1")
    apply, proposed = sqs.node.apply, sqs.node.proposed

    def apply_and_create(command: bytes) -> Any:
        answer = apply(command)
        if sqs.node.proposed == proposed + 1:
            assert apply(encode_command(Configure("jobs", visibility_ms=7_000, begins=True)))["ok"]
        return answer

    monkeypatch.setattr(sqs.node, "apply", apply_and_create)
    await sqs.delete_queue(QueueUrl=url)

    wanted = {"VisibilityTimeout": "7", "ApproximateNumberOfMessages": "0"}
    assert await attributes_of(sqs, url, *wanted) == wanted


async def test_retried_delete_does_not_remove_a_recreated_queue(sqs: Sqs) -> None:
    client, same_id = client_of(sqs.port), {"amz-sdk-invocation-id": "one"}
    client.meta.events.register("before-send.sqs", lambda request, **_: request.headers.update(same_id))
    url = await sqs.queue()
    await ask(client.delete_queue, QueueUrl=url)
    await sqs.queue()
    await ask(client.delete_queue, QueueUrl=url)
    assert (await sqs.list_queues())["QueueUrls"] == [url]


async def test_attribute_operations_do_a_linearizable_read(sqs: Sqs) -> None:
    """A request may depend on a queue or permission that was just created through another node."""
    url = await sqs.queue()
    permission = {"AWSAccountIds": ["1"], "Actions": ["*"]}
    for asking in (
        partial(sqs.set_queue_attributes, Attributes={"DelaySeconds": "1"}),
        partial(sqs.tag_queue, Tags={"a": "1"}),
        partial(sqs.add_permission, Label="a", **permission),
        partial(sqs.remove_permission, Label="a"),
        partial(sqs.get_queue_attributes, AttributeNames=["All"]),
        sqs.list_queue_tags,
    ):
        rounds = sqs.node.read_rounds
        await asking(QueueUrl=url)
        assert sqs.node.read_rounds == rounds + 1


async def test_create_queue_is_idempotent_for_equivalent_attributes(sqs: Sqs) -> None:
    """Programs and tools create their queues at every start, with ARNs that they build themselves."""
    await sqs.queue("dead")
    wanted = {"DelaySeconds": "05", "FifoQueue": "false", "Policy": "", **redrive(3, "dead")}
    assert await sqs.queue(**wanted) == await sqs.queue(**wanted)
    unusual = json.dumps({"maxReceiveCount": "03", "deadLetterTargetArn": "arn:aws:sqs:a:1:dead", "more": 1})
    assert await sqs.queue("new", RedrivePolicy=unusual) == await sqs.queue("new", RedrivePolicy=unusual)
    for other in (redrive(4, "dead"), redrive(3, "live"), {"DelaySeconds": "50"}, {"DelaySeconds": ""}):
        assert await code_of(sqs.queue(**other)) == "QueueAlreadyExists"


async def test_malformed_policy_counts_as_a_different_policy(sqs: Sqs) -> None:
    """Malformed input must not cause a server error, because SDKs retry those."""
    await sqs.queue(Policy='{"a": 1}')
    for policy in ("{", "[]", '{"a": ' + "[" * 5_000):
        assert await code_of(sqs.queue(Policy=policy)) == "QueueAlreadyExists"


def redrive(count: int, queue: str) -> dict[str, str]:
    policy = {"maxReceiveCount": count, "deadLetterTargetArn": f"arn:aws:sqs:a:1:{queue}"}
    return {"RedrivePolicy": json.dumps(policy)}


async def test_unusual_policy_is_rejected_and_creates_no_queue(sqs: Sqs) -> None:
    deep = "[" * 900 + "]" * 900
    for attributes in (
        {"Policy": json.dumps({"a": "å" * 5_000})},
        {"RedrivePolicy": "[]"},
        {"RedrivePolicy": '{"maxReceiveCount": 5}'},
        {"RedrivePolicy": '{"deadLetterTargetArn": 5}'},
        {"RedrivePolicy": '{"deadLetterTargetArn": "a", "maxReceiveCount": "\\ud800"}'},
        {"RedrivePolicy": f'{{"deadLetterTargetArn": "a", "maxReceiveCount": {deep}}}'},
        redrive(1, "jobs"),
        {"RedriveAllowPolicy": "[]"},
        {"RedriveAllowPolicy": '{"redrivePermission": []}'},
        {"RedriveAllowPolicy": '{"redrivePermission": "byQueue", "sourceQueueArns": [5]}'},
    ):
        assert await code_of(sqs.queue(**attributes)) in ("InvalidAttributeValue", "InvalidParameterValue")
    assert await sqs.list_queues() == {}


async def test_list_queues_is_paginated(sqs: Sqs) -> None:
    urls = [await sqs.queue(name) for name in ("b2", "b1", "a", "b3")]
    first = await sqs.list_queues(QueueNamePrefix="b", MaxResults=2)
    second = await sqs.list_queues(QueueNamePrefix="b", MaxResults=2, NextToken=first["NextToken"])

    assert [*first["QueueUrls"], *second["QueueUrls"]] == [urls[1], urls[0], urls[3]]
    assert "NextToken" not in second


async def test_untag_does_not_remove_the_label_of_an_attribute(sqs: Sqs) -> None:
    url = await sqs.queue()
    await sqs.untag_queue(QueueUrl=url, TagKeys=["sqs/CreatedTimestamp"])
    assert (await attributes_of(sqs, url))["CreatedTimestamp"] != "0"


async def test_purge_also_removes_in_flight_messages(sqs: Sqs) -> None:
    url = await sqs.queue()
    for delay_s in (0, 0, 5):
        await sqs.send_message(QueueUrl=url, MessageBody="1", DelaySeconds=delay_s)
    await sqs.received(url, MaxNumberOfMessages=1)
    counts = ["", "NotVisible", "Delayed"]
    names = [f"ApproximateNumberOfMessages{each}" for each in counts]
    assert await attributes_of(sqs, url, *names) == dict.fromkeys(names, "1")
    await sqs.purge_queue(QueueUrl=url)
    assert await attributes_of(sqs, url, *names) == dict.fromkeys(names, "0")


async def test_shorter_retention_is_audited(sqs: Sqs, monkeypatch: pytest.MonkeyPatch) -> None:
    url, entries = await sqs.queue(), []
    await sqs.send_message(QueueUrl=url, MessageBody="1")
    sqs.node.log.advance(90_000)
    monkeypatch.setattr("mufakat_server.services.base.api.audit.AuditEntry.write", lambda it: entries.append(it))

    await sqs.set_queue_attributes(QueueUrl=url, Attributes={"MessageRetentionPeriod": "60"})

    assert [(each.operation, each.response["removes"].messages) for each in entries] == [("SetQueueAttributes", 1)]
