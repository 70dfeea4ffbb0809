"""Sends the request of each row with boto3, and compares the response with the documented result."""

import pytest
from botocore import xform_name
from botocore.exceptions import ClientError

from mufakat_server.services.base.replicated.limits import SetLimits
from mufakat_server.services.queue.replicated.moves.commands import MoveOn, Step
from tests.services.protocols.sqs.documented import ABSENT, API, GUIDE, ORIGIN, Error, messages, queues
from tests.services.protocols.sqs.requests import MODEL
from tests.services.protocols.sqs.server import ask, client_of

ROWS = [*queues.ROWS, *messages.ROWS]
#: The queues that exist before each row, with their attributes.
QUEUES = {
    "jobs": {},
    "dead": {},
    "jobs.fifo": {"FifoQueue": "true", "ContentBasedDeduplication": "true"},
    "plain.fifo": {"FifoQueue": "true"},
}


class Run:
    """Runs the steps of one row, and replaces the placeholders in them."""

    def __init__(self, sqs):
        self.sqs = sqs
        self.client = client_of(sqs.port, parameter_validation=False)
        self.handles = []

    def filled(self, value):
        if isinstance(value, dict):
            return {name: self.filled(each) for name, each in value.items()}
        if isinstance(value, list):
            return [self.filled(each) for each in value]
        if isinstance(value, str):
            value = value.replace(ORIGIN, f"http://127.0.0.1:{self.sqs.port}")
            for number, handle in enumerate(self.handles):
                value = value.replace(f"<handle {number}>", handle)
        return value

    async def step(self, operation, given):
        if operation == "wait":
            return self.sqs.node.log.advance(given * 1_000)
        if operation == "limit":
            return self.sqs.node.log.apply(SetLimits((("in_flight_per_queue_max", given),)))
        if operation == "move":
            return self.sqs.node.log.apply(MoveOn((Step(1, 0, given),)))
        answer = await ask(getattr(self.client, xform_name(operation)), **self.filled(given))
        self.handles += [each["ReceiptHandle"] for each in answer.get("Messages", ())]
        return answer


def compared_part(answer, expected):
    """Returns the part of a response that `expected` describes."""
    if isinstance(expected, dict) and isinstance(answer, dict):
        found = {name: compared_part(answer.get(name, ABSENT), each) for name, each in expected.items()}
        # Leave out a missing member that should be present. Otherwise it would be equal to `ANY`.
        return {name: each for name, each in found.items() if name in answer or expected[name] is ABSENT}
    if isinstance(expected, list) and isinstance(answer, list) and len(answer) == len(expected):
        return [compared_part(*pair) for pair in zip(answer, expected, strict=True)]
    return answer


@pytest.mark.long
@pytest.mark.parametrize("row", ROWS, ids=lambda row: f"{row.operation}: {row.name} ({row.source})")
async def test_documented_behaviour(sqs, row):
    run = Run(sqs)
    for name, attributes in QUEUES.items():
        await run.step("CreateQueue", {"QueueName": name, "Attributes": attributes})
    *earlier, last = (*row.before, (row.operation, row.input), *([row.check] if row.check else ()))
    for step in earlier:
        await run.step(*step)

    if isinstance(row.result, Error):
        with pytest.raises(ClientError) as raised:
            await run.step(*last)
        error, status = raised.value.response["Error"], raised.value.response["ResponseMetadata"]["HTTPStatusCode"]
        text = row.result.text and error["Message"]
        assert Error(error["Code"], text, status) == row.result._replace(text=run.filled(row.result.text))
    else:
        expected = run.filled(row.result)
        assert compared_part(await run.step(*last), expected) == expected


def test_each_operation_has_rows():
    assert {row.operation for row in ROWS} == {*MODEL.operation_names}


def test_no_error_text_is_attributed_to_the_documentation():
    """Amazon's documentation describes errors, but does not quote their texts."""
    texts = [row for row in ROWS if isinstance(row.result, Error) and row.result.text]

    assert [row.name for row in texts if row.source in (API, GUIDE)] == []
