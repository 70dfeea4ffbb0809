"""Provides an SQS client for an in-memory queue group as a fixture."""

import pytest

from tests.services.protocols.sqs.server import serving_sqs


@pytest.fixture
async def sqs():
    async with serving_sqs() as served:
        yield served
