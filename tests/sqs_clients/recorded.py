"""The exact SQS requests of Ruby and PHP frameworks, and the parts of the responses that they need.

`{url}` is replaced with the queue URL and `{receipt}` with the latest receipt handle. In requests, both are escaped
in the same way as by the SDK. These SDKs send queue operations to the path of the queue URL, in both the JSON
protocol and the query protocol.
"""

import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from urllib.parse import quote


@dataclass(frozen=True, slots=True)
class Recording:
    """The requests that one framework sends with one version of its SDK."""

    head: str
    escape: Callable[[str], str]
    #: The operation, the request body, and the expected substrings of the response.
    requests: Sequence[tuple[str, str, Sequence[str]]]


def as_php_writes_json(text: str) -> str:
    return json.dumps(text)[1:-1].replace("/", "\\/")


def as_a_parameter(text: str) -> str:
    return quote(text, safe="")


SIGNED = (
    "Authorization: AWS4-HMAC-SHA256 Credential=any/20260101/us-east-1/sqs/aws4_request, "
    "SignedHeaders=host;x-amz-date, Signature=0000000000000000000000000000000000000000000000000000000000000000\n"
    "X-Amz-Date: 20260101T000000Z\n"
)
RUBY = (
    "POST {path} HTTP/1.1\n"
    "Accept-Encoding: \n"
    "User-Agent: aws-sdk-ruby3/3.226.2 ua/2.1 api/sqs#1.96.0 os/linux md/x86_64 lang/ruby#3.4.4\n"
    "Amz-Sdk-Invocation-Id: {call}\n"
    "Amz-Sdk-Request: attempt=1; max=3\n"
    "Host: {host}\n"
    f"{SIGNED}"
    "Content-Length: {length}\n"
    "Accept: */*\n"
)
PHP = (
    "POST {path} HTTP/1.1\n"
    "Host: {host}\n"
    "aws-sdk-invocation-id: {call}\n"
    "aws-sdk-retry: 0/0\n"
    f"{SIGNED}"
    "User-Agent: aws-sdk-php/3.300.0 ua/2.0 OS/Linux#6.1 lang/php#8.3.0 GuzzleHttp/7\n"
    "Content-Length: {length}\n"
)
JSON = "Content-Type: application/x-amz-json-1.0\nX-Amz-Target: AmazonSQS.{operation}\n"

SHORYUKEN = Recording(
    head=f"{RUBY}{JSON}X-Amzn-Query-Mode: true\n",
    escape=str,
    requests=[
        ("GetQueueUrl", '{"QueueName":"jobs"}', ['{"QueueUrl":"{url}"}']),
        ("GetQueueAttributes", '{"QueueUrl":"{url}","AttributeNames":["All"]}', ['"VisibilityTimeout":"30"']),
        (
            "SendMessage",
            '{"MessageAttributes":{"shoryuken_class":{"StringValue":"Mailer","DataType":"String"}},'
            r'"MessageBody":"{\"to\":\"arya\"}","QueueUrl":"{url}"}',
            [
                '"MD5OfMessageBody":"e031c6ed08dec91dedaaa834cc1f189b"',
                '"MD5OfMessageAttributes":"57224f4ee3dfe9521273fc7f0cd2f9fe"',
            ],
        ),
        (
            "ReceiveMessage",
            '{"MaxNumberOfMessages":10,"MessageAttributeNames":["All"],"AttributeNames":["All"],"QueueUrl":"{url}"}',
            [
                r'"Body":"{\"to\":\"arya\"}"',
                '"ApproximateReceiveCount":"1"',
                '"MessageAttributes":{"shoryuken_class":{"DataType":"String","StringValue":"Mailer"}}',
            ],
        ),
        (
            "ChangeMessageVisibility",
            '{"QueueUrl":"{url}","ReceiptHandle":"{receipt}","VisibilityTimeout":30}',
            ["{}"],
        ),
        (
            "DeleteMessageBatch",
            '{"Entries":[{"Id":"0","ReceiptHandle":"{receipt}"}],"QueueUrl":"{url}"}',
            ['"Successful":[{"Id":"0"}]'],
        ),
    ],
)
SHORYUKEN_BEFORE_JSON = Recording(
    head=f"{RUBY}Content-Type: application/x-www-form-urlencoded; charset=utf-8\n",
    escape=as_a_parameter,
    requests=[
        (
            "GetQueueUrl",
            "Action=GetQueueUrl&QueueName=jobs&Version=2012-11-05",
            ["<GetQueueUrlResult><QueueUrl>{url}</QueueUrl></GetQueueUrlResult>"],
        ),
        (
            "GetQueueAttributes",
            "Action=GetQueueAttributes&AttributeName.1=All&QueueUrl={url}&Version=2012-11-05",
            ["<Attribute><Name>VisibilityTimeout</Name><Value>30</Value></Attribute>"],
        ),
        (
            "SendMessage",
            "Action=SendMessage&MessageAttribute.1.Name=shoryuken_class&MessageAttribute.1.Value.DataType=String"
            "&MessageAttribute.1.Value.StringValue=Mailer&MessageBody=%7B%22to%22%3A%22arya%22%7D&QueueUrl={url}"
            "&Version=2012-11-05",
            [
                "<MD5OfMessageBody>e031c6ed08dec91dedaaa834cc1f189b</MD5OfMessageBody>",
                "<MD5OfMessageAttributes>57224f4ee3dfe9521273fc7f0cd2f9fe</MD5OfMessageAttributes>",
            ],
        ),
        (
            "ReceiveMessage",
            "Action=ReceiveMessage&AttributeName.1=All&MaxNumberOfMessages=10&MessageAttributeName.1=All"
            "&QueueUrl={url}&Version=2012-11-05",
            [
                "<Attribute><Name>ApproximateReceiveCount</Name><Value>1</Value></Attribute>",
                "<MessageAttribute><Name>shoryuken_class</Name><Value>",
            ],
        ),
        (
            "ChangeMessageVisibility",
            "Action=ChangeMessageVisibility&QueueUrl={url}&ReceiptHandle={receipt}&Version=2012-11-05"
            "&VisibilityTimeout=30",
            ["<ChangeMessageVisibilityResponse "],
        ),
        (
            "DeleteMessageBatch",
            "Action=DeleteMessageBatch&DeleteMessageBatchRequestEntry.1.Id=0"
            "&DeleteMessageBatchRequestEntry.1.ReceiptHandle={receipt}&QueueUrl={url}&Version=2012-11-05",
            ["<DeleteMessageBatchResultEntry><Id>0</Id></DeleteMessageBatchResultEntry>"],
        ),
    ],
)
LARAVEL = Recording(
    head=f"{PHP}{JSON}",
    escape=as_php_writes_json,
    requests=[
        (
            "SendMessage",
            r'{"QueueUrl":"{url}","MessageBody":"{\"displayName\":\"App\\\\Jobs\\\\SendMail\"}"}',
            ['"MD5OfMessageBody":"97019c3133184de87b1e40f9f10142d9"'],
        ),
        (
            "GetQueueAttributes",
            '{"QueueUrl":"{url}","AttributeNames":["ApproximateNumberOfMessages"]}',
            ['{"Attributes":{"ApproximateNumberOfMessages":"1"}}'],
        ),
        (
            "ReceiveMessage",
            '{"QueueUrl":"{url}","AttributeNames":["ApproximateReceiveCount"]}',
            [
                r'"Body":"{\"displayName\":\"App\\\\Jobs\\\\SendMail\"}"',
                '"Attributes":{"ApproximateReceiveCount":"1"}',
            ],
        ),
        # Release the job for an immediate retry.
        (
            "ChangeMessageVisibility",
            '{"QueueUrl":"{url}","ReceiptHandle":"{receipt}","VisibilityTimeout":0}',
            ["{}"],
        ),
        (
            "ReceiveMessage",
            '{"QueueUrl":"{url}","AttributeNames":["ApproximateReceiveCount"]}',
            ['"Attributes":{"ApproximateReceiveCount":"2"}'],
        ),
        ("DeleteMessage", '{"QueueUrl":"{url}","ReceiptHandle":"{receipt}"}', ["{}"]),
    ],
)
LARAVEL_BEFORE_JSON = Recording(
    head=f"{PHP}Content-Type: application/x-www-form-urlencoded\n",
    escape=as_a_parameter,
    requests=[
        (
            "SendMessage",
            "Action=SendMessage&Version=2012-11-05&QueueUrl={url}"
            "&MessageBody=%7B%22displayName%22%3A%22App%5C%5CJobs%5C%5CSendMail%22%7D",
            ["<MD5OfMessageBody>97019c3133184de87b1e40f9f10142d9</MD5OfMessageBody>"],
        ),
        (
            "GetQueueAttributes",
            "Action=GetQueueAttributes&Version=2012-11-05&QueueUrl={url}&AttributeName.1=ApproximateNumberOfMessages",
            ["<Attribute><Name>ApproximateNumberOfMessages</Name><Value>1</Value></Attribute>"],
        ),
        (
            "ReceiveMessage",
            "Action=ReceiveMessage&Version=2012-11-05&QueueUrl={url}&AttributeName.1=ApproximateReceiveCount",
            ["<Attribute><Name>ApproximateReceiveCount</Name><Value>1</Value></Attribute>"],
        ),
        (
            "ChangeMessageVisibility",
            "Action=ChangeMessageVisibility&Version=2012-11-05&QueueUrl={url}&ReceiptHandle={receipt}"
            "&VisibilityTimeout=0",
            ["<ChangeMessageVisibilityResponse "],
        ),
        (
            "ReceiveMessage",
            "Action=ReceiveMessage&Version=2012-11-05&QueueUrl={url}&AttributeName.1=ApproximateReceiveCount",
            ["<Attribute><Name>ApproximateReceiveCount</Name><Value>2</Value></Attribute>"],
        ),
        (
            "DeleteMessage",
            "Action=DeleteMessage&Version=2012-11-05&QueueUrl={url}&ReceiptHandle={receipt}",
            ["<DeleteMessageResponse "],
        ),
    ],
)
RECORDINGS = {
    "shoryuken": SHORYUKEN,
    "shoryuken before JSON": SHORYUKEN_BEFORE_JSON,
    "Laravel": LARAVEL,
    "Laravel before JSON": LARAVEL_BEFORE_JSON,
}
