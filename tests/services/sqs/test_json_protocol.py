"""Tests the SQS JSON protocol against botocore's serializer and parser."""

import json

import pytest

from mufakat_server.services.sqs import shapes
from mufakat_server.services.sqs.errors import SqsError
from mufakat_server.services.sqs.json_protocol import JsonRequest
from tests.services.sqs.requests import MODEL, parsed, serialized

#: A sample value for each scalar type of the service model.
GIVEN = {"string": "hé \U0001f600", "blob": b"\x00\xff", "boolean": True, "integer": 7, "long": 1 << 40}


def filled(shape, *, only_required=False):
    """Returns a sample value of a shape, with all members or only the required members."""
    if shape.type_name == "structure":
        names = shape.required_members if only_required else shape.members
        return {name: filled(shape.members[name], only_required=only_required) for name in names}
    if shape.type_name == "list":
        return [filled(shape.member, only_required=only_required)] * 2
    if shape.type_name == "map":
        return {"a": filled(shape.value, only_required=only_required)}
    return GIVEN[shape.type_name]


@pytest.mark.parametrize("only_required", [True, False], ids=["required", "all"])
@pytest.mark.parametrize("name", MODEL.operation_names)
def test_botocore_request_round_trips(name, only_required):
    """Parsing and encoding the request again must neither lose nor add a member."""
    members = filled(MODEL.operation_model(name).input_shape, only_required=only_required)
    sent = serialized(name, **members)

    request = JsonRequest(sent.headers["X-Amz-Target"], sent.data)
    read = request.read(getattr(shapes, name))

    assert request.operation == name
    assert json.loads(request.answer(read, "1")) == json.loads(sent.data)


@pytest.mark.parametrize("name", [name for name in MODEL.operation_names if hasattr(shapes, f"{name}Result")])
def test_botocore_parses_every_member_of_the_response(name):
    told = filled(MODEL.operation_model(name).output_shape)
    sent = {**told}
    if name == "ReceiveMessage":
        # This is the only response with binary members, which JSON encodes as base64.
        values = {"StringValue": "a", "DataType": "String"}
        sent = told = {"Messages": [{**told["Messages"][0], "MessageAttributes": {"a": values}}]}
    request = JsonRequest(f"AmazonSQS.{name}", json.dumps(sent).encode())

    answer = parsed(name, request.answer(request.read(getattr(shapes, f"{name}Result")), "1"))

    del answer["ResponseMetadata"]
    assert answer == told


def test_unknown_members_from_a_newer_sdk_are_ignored():
    body = b'{"QueueUrl": "u", "MessageBody": "b", "Priority": {"Of": [1]}}'

    assert JsonRequest("", body).read(shapes.SendMessage) == shapes.SendMessage("b", queue_url="u")


@pytest.mark.parametrize(
    ("body", "code", "named"),
    [
        (b"", "MissingParameter", "`MessageBody`"),
        (b'{"MessageBody": "b"}', "MissingParameter", "`QueueUrl`"),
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


def test_botocore_parses_an_error_response():
    error = SqsError("QueueDoesNotExist", "There is no queue `a`; create it first.")

    answer = parsed("SendMessage", JsonRequest("", b"").refuse(error, "1"), 400)

    assert answer["Error"] == {"Code": "QueueDoesNotExist", "Message": error.message}
