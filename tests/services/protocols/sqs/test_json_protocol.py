"""Tests how the SQS JSON protocol treats unknown members and invalid requests."""

import pytest

from mufakat_server.services.protocols.sqs import shapes
from mufakat_server.services.protocols.sqs.errors import SqsError
from mufakat_server.services.protocols.sqs.json_protocol import JsonRequest


def test_unknown_members_from_a_newer_sdk_are_ignored():
    body = b'{"QueueUrl": "u", "MessageBody": "b", "Priority": {"Of": [1]}}'

    assert JsonRequest("", body).read(shapes.SendMessage) == shapes.SendMessage("b", queue_url="u")


@pytest.mark.parametrize(
    ("body", "code", "named"),
    [
        (b"", "MissingParameter", "parameter MessageBody."),
        (b'{"MessageBody": "b"}', "MissingParameter", "parameter QueueUrl."),
        (b'{"MessageBody": "b", "QueueUrl": 5}', "InvalidParameterValue", "`QueueUrl`"),
        (b'{"MessageBody": "b", "QueueUrl": null}', "InvalidParameterValue", "`QueueUrl`"),
        (b'{"MessageBody": "b", "DelaySeconds": 3000000000}', "InvalidParameterValue", "`DelaySeconds`"),
        (b'{"MessageBody": "b", "DelaySeconds": "5"}', "InvalidParameterValue", "`DelaySeconds`"),
        (b'{"MessageAttributes": {"a": {"BinaryValue": "*"}}}', "InvalidParameterValue", "BinaryValue`"),
        (b'["QueueUrl"]', "InvalidParameterValue", "The body must be an object"),
        (b'{"QueueUrl": ', "MalformedInput", "not valid JSON"),
        (b'{"QueueUrl": "\xff"}', "MalformedInput", "UTF-8"),
        (b'{"Unknown": ' + b"[" * 100_000 + b"]" * 100_000 + b"}", "MalformedInput", "nested too deeply"),
    ],
)  # fmt: skip
def test_invalid_request_gets_an_error_that_names_the_problem(body, code, named):
    with pytest.raises(SqsError) as refused:
        JsonRequest("AmazonSQS.SendMessage", body).read(shapes.SendMessage)

    assert refused.value.code == code
    assert named in refused.value.message
