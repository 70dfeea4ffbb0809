"""services/sqs/json_protocol.py: botocore's requests are read, and it reads the answers."""

import json

import pytest

from mufakat_server.services.sqs import shapes
from mufakat_server.services.sqs.errors import SqsError
from mufakat_server.services.sqs.json_protocol import JsonRequest
from tests.services.sqs.requests import MODEL, parsed, serialized

#: Of each kind in the model, a value that a client gives.
GIVEN = {"string": "hé \U0001f600", "blob": b"\x00\xff", "boolean": True, "integer": 7, "long": 1 << 40}


def filled(shape, *, only_required=False):
    """A value with all members of a shape, or with those that it must have."""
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
def test_what_botocore_sends_is_read_whole(name, only_required):
    """What was read and is written again is what was sent: no member is lost, and none is made up."""
    members = filled(MODEL.operation_model(name).input_shape, only_required=only_required)
    sent = serialized(name, **members)

    request = JsonRequest(sent.headers["X-Amz-Target"], sent.data)
    read = request.read(getattr(shapes, name))

    assert request.operation == name
    assert json.loads(request.answer(read, "1")) == json.loads(sent.data)


@pytest.mark.parametrize("name", [name for name in MODEL.operation_names if hasattr(shapes, f"{name}Result")])
def test_botocore_reads_the_answer_whole(name):
    told = filled(MODEL.operation_model(name).output_shape)
    sent = {**told}
    if name == "ReceiveMessage":
        # The one answer with bytes in it, which are base64 in JSON.
        values = {"StringValue": "a", "DataType": "String"}
        sent = told = {"Messages": [{**told["Messages"][0], "MessageAttributes": {"a": values}}]}
    request = JsonRequest(f"AmazonSQS.{name}", json.dumps(sent).encode())

    answer = parsed(name, request.answer(request.read(getattr(shapes, f"{name}Result")), "1"))

    del answer["ResponseMetadata"]
    assert answer == told


def test_what_a_newer_sdk_sends_besides_is_left_out():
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
def test_what_is_wrong_is_named(body, code, named):
    with pytest.raises(SqsError) as refused:
        JsonRequest("AmazonSQS.SendMessage", body).read(shapes.SendMessage)

    assert refused.value.code == code
    assert named in refused.value.message


def test_a_refusal_is_an_error_of_the_model():
    error = SqsError("QueueDoesNotExist", "There is no queue `a`; create it first.")

    answer = parsed("SendMessage", JsonRequest("", b"").refuse(error, "1"), 400)

    assert answer["Error"] == {"Code": "QueueDoesNotExist", "Message": error.message}
