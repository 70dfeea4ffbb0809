"""Tests that a retention and a limit for message groups apply to SQS exactly if a client has given them."""

import pytest

from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.versions import KNOWN, RaiseVersion
from mufakat_server.services.queue.api.config_bodies import ConfigBody, configure_of
from tests.services.protocols.sqs.server import Sqs
from tests.services.queue.server import queues

FOUR_DAYS_S = 345_600


@pytest.fixture
async def not_upgraded():
    async with queues() as served:
        yield Sqs(served.client.port, served.node, served.host)


def configure(sqs, **settings):
    sqs.node.apply(encode_command(configure_of(ConfigBody("jobs", **settings), (), 256)))


async def retention_of(sqs, url):
    answer = await sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["MessageRetentionPeriod"])
    return int(answer["Attributes"]["MessageRetentionPeriod"])


@pytest.mark.parametrize(("attributes", "left"), [({}, ["1"]), ({"MessageRetentionPeriod": str(FOUR_DAYS_S)}, [])])
async def test_only_a_given_retention_removes_messages(sqs, attributes, left):
    url = await sqs.queue(**attributes)
    await sqs.send_message(QueueUrl=url, MessageBody="1")

    sqs.node.log.advance(FOUR_DAYS_S * 1_000)

    assert await sqs.queue(MessageRetentionPeriod=str(FOUR_DAYS_S)) == url
    assert (await sqs.bodies(url), await retention_of(sqs, url)) == (left, FOUR_DAYS_S)


async def test_upgrade_saves_the_messages_of_an_existing_queue_until_a_client_sets_a_retention(not_upgraded):
    sqs = not_upgraded
    url = await sqs.queue()
    configure(sqs, message_ttl=FOUR_DAYS_S)
    await sqs.send_message(QueueUrl=url, MessageBody="1")

    sqs.node.apply(encode_command(RaiseVersion(KNOWN)))
    sqs.node.log.advance(FOUR_DAYS_S * 1_000)
    await sqs.give_back(url, *await sqs.received(url))
    await sqs.set_queue_attributes(QueueUrl=url, Attributes={"MessageRetentionPeriod": str(FOUR_DAYS_S)})

    assert await sqs.bodies(url) == []


@pytest.mark.parametrize(
    ("changes", "running"),
    [
        ([], "aaabbb"),
        ([{"concurrency": 100}], "aaabbb"),
        ([{"group_concurrency": 0}], "aaabbb"),
        ([{"group_concurrency": 2}], "aabb"),
        ([{"group_concurrency": 1}], "ab"),
        ([{"group_concurrency": 1}, {"group_concurrency": "default"}], "aaabbb"),
        ([{"group_concurrency": 0, "group_per_second": 0.01}], "ab"),
        ([{"group": "a", "concurrency": 2}], "aabbb"),
        ([{"group": "a", "paused": True}], "bbb"),
    ],
)
async def test_standard_queue_honours_message_groups_under_a_given_limit(sqs, changes, running):
    url = await sqs.queue()
    for settings in changes:
        configure(sqs, **settings)

    for group in "aaabbb":
        await sqs.send_message(QueueUrl=url, MessageBody=group, MessageGroupId=group)

    assert "".join(sorted(await sqs.bodies(url))) == running


async def test_retried_send_is_recognized_after_a_limit_was_set(sqs):
    url = await sqs.queue()
    sqs.add_headers({"amz-sdk-invocation-id": "0e5c1b1e-5d1c-4f0b-9a53-3c1f6a7d2b10"})
    first = await sqs.send_message(QueueUrl=url, MessageBody="1", MessageGroupId="a")

    configure(sqs, group_concurrency=2)

    assert await sqs.send_message(QueueUrl=url, MessageBody="1", MessageGroupId="a") == first
