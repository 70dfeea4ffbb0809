"""Tests the SQS query protocol (form requests, XML responses), which SDKs used before 2023."""

from xml.etree import ElementTree

import pytest

from mufakat_server.services.protocols.sqs import shapes
from mufakat_server.services.protocols.sqs.errors import SqsError
from mufakat_server.services.protocols.sqs.query_protocol import PARAMETERS_MAX, QueryRequest
from mufakat_server.services.protocols.sqs.shapes import MessageAttributeValue

NAMESPACE = "{http://queue.amazonaws.com/doc/2012-11-05/}"


def asked(operation):
    return QueryRequest("/", f"Action={operation}&Version=2012-11-05".encode())


def read(kind, body, path="/"):
    return QueryRequest(path, body.encode()).read(kind)


def told(document):
    """Converts an XML response to nested (tag, content) pairs without the namespace."""

    def tell(element):
        tag = element.tag.removeprefix(NAMESPACE)
        return (tag, [tell(each) for each in element] or element.text)

    return tell(ElementTree.fromstring(document))


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        (
            "Action=CreateQueue&Version=2012-11-05&QueueName=a&Attribute.1.Name=DelaySeconds&Attribute.1.Value=5"
            "&Tag.1.Key=team&Tag.1.Value=x%26y&Tag.2.Key=b&Tag.2.Value=",
            shapes.CreateQueue("a", {"DelaySeconds": "5"}, {"team": "x&y", "b": ""}),
        ),
        (
            "QueueUrl=u&AttributeName.2=B&AttributeName.10=C&AttributeName.1=A",
            shapes.GetQueueAttributes("u", ["A", "B", "C"]),
        ),
        ("QueueUrl=u&AttributeName.member.1=A&AttributeName.member.2=B", shapes.GetQueueAttributes("u", ["A", "B"])),
        # boto 2 omits the index if there is only one item.
        ("QueueUrl=u&AttributeName=All", shapes.GetQueueAttributes("u", ["All"])),
        ("QueueUrl=u&Attribute.Name=Policy&Attribute.Value=%7B%7D", shapes.SetQueueAttributes("u", {"Policy": "{}"})),
        ("QueueUrl=u&TagKey.1=a", shapes.UntagQueue("u", ["a"])),
        (
            "QueueUrl=u&Label=l&AWSAccountId.1=1&ActionName.1=SendMessage",
            shapes.AddPermission("u", "l", ["1"], ["SendMessage"]),
        ),
        (
            "QueueUrl=u&MessageBody=a+b%2B%3D%25%0A%C3%A9&DelaySeconds=7&MessageAttribute.1.Name=n"
            "&MessageAttribute.1.Value.DataType=Binary&MessageAttribute.1.Value.BinaryValue=AAH%2F"
            "&MessageSystemAttribute.1.Name=AWSTraceHeader&MessageSystemAttribute.1.Value.DataType=String"
            "&MessageSystemAttribute.1.Value.StringValue=null",
            shapes.SendMessage(
                "a b+=%\né", 7, {"n": MessageAttributeValue("Binary", binary_value=b"\0\1\xff")},
                {"AWSTraceHeader": MessageAttributeValue("String", "null")}, queue_url="u",
            ),
        ),
        ("QueueUrl=u", shapes.DeleteMessageBatch("u", [])),
        (
            "QueueUrl=u&SendMessageBatchRequestEntry.1.Id=a&SendMessageBatchRequestEntry.1.MessageBody=x"
            "&SendMessageBatchRequestEntry.2.Id=b&SendMessageBatchRequestEntry.2.MessageBody=y"
            "&SendMessageBatchRequestEntry.2.MessageAttribute.1.Name=n"
            "&SendMessageBatchRequestEntry.2.MessageAttribute.1.Value.DataType=String"
            "&SendMessageBatchRequestEntry.2.MessageAttribute.1.Value.StringListValue.1=z",
            shapes.SendMessageBatch("u", [
                shapes.SendMessageBatchRequestEntry("x", id="a"),
                shapes.SendMessageBatchRequestEntry(
                    "y", message_attributes={"n": MessageAttributeValue("String", string_list_values=["z"])}, id="b"
                ),
            ]),
        ),
    ],
)  # fmt: skip
def test_parameters_are_read(body, expected):
    assert read(type(expected), body) == expected


def test_a_queue_may_be_named_by_the_path_alone():
    assert read(shapes.PurgeQueue, "Action=PurgeQueue", "/000000000000/a").queue_url == "/000000000000/a"
    assert read(shapes.PurgeQueue, "QueueUrl=u", "/000000000000/a").queue_url == "u"


@pytest.mark.parametrize(
    ("body", "code", "named"),
    [
        ("", "MissingParameter", "parameter MessageBody."),
        ("QueueUrl=u&MessageBody=b&DelaySeconds=soon", "InvalidParameterValue", "`DelaySeconds`"),
        ("QueueUrl.1.a=u&MessageBody=b", "InvalidParameterValue", "`QueueUrl`"),
        ("QueueUrl=u&MessageBody=b&MessageAttribute=n", "InvalidParameterValue", "`MessageAttributes`"),
        ("QueueUrl=u&MessageBody=b&MessageAttribute.1=n", "MissingParameter", "Name"),
        ("QueueUrl=u&MessageBody=b&MessageAttribute.1.Name.1=n", "MissingParameter", "Name"),
        (
            "QueueUrl=u&MessageBody=b&MessageAttribute.1.Name=n&MessageAttribute.1.Value.DataType=String"
            "&MessageAttribute.2.Name=n&MessageAttribute.2.Value.DataType=String",
            "InvalidParameterValue", "`n` is given twice",
        ),
        ("QueueUrl=u&MessageBody=b&MessageAttribute.1.Name=n", "InvalidParameterValue", "MessageAttributes"),
        ("QueueUrl=u&QueueUrl=v", "MalformedInput", "`QueueUrl` is given twice"),
        ("A=1&A.1.B=2", "MalformedInput", "`A.1.B` is given twice"),
        ("A.1.B=2&A=1", "MalformedInput", "`A` is given twice"),
        ("QueueUrl=100%", "MalformedInput", "%25"),
        ("QueueUrl=100%\na", "MalformedInput", "%25"),
        ("QueueUrl=%FF", "MalformedInput", "UTF-8"),
        ("&" * PARAMETERS_MAX, "MalformedInput", str(PARAMETERS_MAX)),
    ],
)  # fmt: skip
def test_invalid_request_gets_an_error_that_names_the_problem(body, code, named):
    with pytest.raises(SqsError) as refused:
        read(shapes.SendMessage, body)

    assert refused.value.code == code
    assert named in refused.value.message


def test_deeply_nested_parameter_name_is_ignored():
    assert read(shapes.PurgeQueue, f"QueueUrl=u&{'A.' * 100_000}=1").queue_url == "u"


def test_response_has_the_elements_that_sdks_expect():
    message = shapes.Message(
        message_id="1",
        body="a <b> & \r\n",
        attributes={"SentTimestamp": "5"},
        message_attributes={"n": MessageAttributeValue("Binary", binary_value=b"\xff")},
    )

    answer = asked("ReceiveMessage").answer(shapes.ReceiveMessageResult([message, message]), "id")

    shown = (
        "Message",
        [
            ("MessageId", "1"),
            ("Body", "a <b> & \r\n"),
            ("Attribute", [("Name", "SentTimestamp"), ("Value", "5")]),
            ("MessageAttribute", [("Name", "n"), ("Value", [("DataType", "Binary"), ("BinaryValue", "/w==")])]),
        ],
    )
    assert told(answer) == (
        "ReceiveMessageResponse",
        [("ReceiveMessageResult", [shown, shown]), ("ResponseMetadata", [("RequestId", "id")])],
    )


@pytest.mark.parametrize(
    ("result", "elements"),
    [
        (
            shapes.DeleteMessageBatchResult(
                [shapes.DeleteMessageBatchResultEntry("a")], [shapes.BatchResultErrorEntry("b", True, "C")]
            ),
            [
                ("DeleteMessageBatchResultEntry", [("Id", "a")]),
                ("BatchResultErrorEntry", [("Id", "b"), ("SenderFault", "true"), ("Code", "C")]),
            ],
        ),
        (shapes.ListQueuesResult(["u", "v"], "t"), [("QueueUrl", "u"), ("QueueUrl", "v"), ("NextToken", "t")]),
        (shapes.ListDeadLetterSourceQueuesResult(["u"]), [("QueueUrl", "u")]),
        (shapes.ListQueueTagsResult({"a": "b"}), [("Tag", [("Key", "a"), ("Value", "b")])]),
        (
            shapes.ListMessageMoveTasksResult([shapes.ListMessageMoveTasksResultEntry(started_timestamp=5)]),
            [("ListMessageMoveTasksResultEntry", [("StartedTimestamp", "5")])],
        ),
    ],
)
def test_lists_and_maps_are_repeated_elements(result, elements):
    assert told(asked("A").answer(result, "id"))[1][0] == ("AResult", elements)


def test_operation_without_a_result_returns_only_metadata():
    answer = asked("DeleteMessage").answer(None, "id")

    assert told(answer) == ("DeleteMessageResponse", [("ResponseMetadata", [("RequestId", "id")])])


def test_error_response_uses_the_query_protocol_code():
    """The error is produced even if no parameter of the request can be parsed."""
    answer = QueryRequest("/", b"%").refuse(SqsError("QueueDoesNotExist", "No <a>\0."), "id")

    assert told(answer) == (
        "ErrorResponse",
        [
            (
                "Error",
                [
                    ("Type", "Sender"),
                    ("Code", "AWS.SimpleQueueService.NonExistentQueue"),
                    ("Message", "No <a>\ufffd."),
                    ("Detail", None),
                ],
            ),
            ("RequestId", "id"),
        ],
    )
