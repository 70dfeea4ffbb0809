"""What a consumer notices of the time without a leader."""

import pytest
from botocore.exceptions import ClientError

from mufakat_server.raft.errors import NoLeader, OutcomeUnknown
from tests.services.sqs.hosting import serving_sqs


async def test_a_long_poll_outlasts_the_time_without_a_leader():
    """An SDK would try again, but Celery's workers end at any 5xx."""

    async def lose_the_leader(*_, **__):
        del sqs.node.propose
        raise OutcomeUnknown

    async with serving_sqs() as sqs:
        url = await sqs.queue()
        await sqs.send_message(QueueUrl=url, MessageBody="1")
        sqs.node.propose = lose_the_leader

        assert ["1"] == [message["Body"] for message in await sqs.received(url, WaitTimeSeconds=20)]


async def test_who_does_not_wait_is_told_that_there_is_no_leader():
    async with serving_sqs() as sqs:
        url = await sqs.queue()
        sqs.node.unreadable = NoLeader()

        with pytest.raises(ClientError, match="ServiceUnavailable"):
            await sqs.received(url)
