"""Tests the behaviour of an SQS consumer while there is no leader."""

import pytest
from botocore.exceptions import ClientError

from mufakat_server.raft.errors import NoLeader, OutcomeUnknown
from tests.services.sqs.server import serving_sqs


async def test_long_poll_survives_the_loss_of_the_leader():
    """An SDK would retry, but Celery workers exit on any 5xx response."""

    async def lose_the_leader(*_, **__):
        del sqs.node.propose
        raise OutcomeUnknown

    async with serving_sqs() as sqs:
        url = await sqs.queue()
        await sqs.send_message(QueueUrl=url, MessageBody="1")
        sqs.node.propose = lose_the_leader

        assert ["1"] == [message["Body"] for message in await sqs.received(url, WaitTimeSeconds=20)]


async def test_short_poll_without_a_leader_fails_with_service_unavailable():
    async with serving_sqs() as sqs:
        url = await sqs.queue()
        sqs.node.unreadable = NoLeader()

        with pytest.raises(ClientError, match="ServiceUnavailable"):
            await sqs.received(url)
