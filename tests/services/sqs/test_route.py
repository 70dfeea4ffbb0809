"""services/sqs/route.py: how SDKs reach a node; the operations behind it are made up."""

import asyncio
import logging
from urllib.parse import urlencode

import boto3
import pytest
from aiohttp.test_utils import TestClient
from botocore.auth import SigV4Auth
from botocore.config import Config
from botocore.credentials import Credentials

from mufakat_server.common.config import load_settings
from mufakat_server.common.metrics import Metrics
from mufakat_server.raft.errors import NoLeader, OutcomeUnknown, Overloaded
from mufakat_server.services.api.errors import refused
from mufakat_server.services.http.routes import DIRECT_WAY
from mufakat_server.services.node.context import Host
from mufakat_server.services.operations.catalogue import OPERATIONS as ALL_OPERATIONS
from mufakat_server.services.sqs import shapes
from mufakat_server.services.sqs.errors import SqsError
from mufakat_server.services.sqs.table import OPERATIONS, Row
from mufakat_server.services.web_app import application
from tests.helpers import NodeServer, eventually
from tests.services.sqs.requests import parsed, serialized

TOKENS = "reader:token-of-reader,client:token-of-client,admin:token-of-admin"
FORM = "application/x-www-form-urlencoded"


class Node:
    """A node's HTTP server, and what its operation `SendMessage` is asked and does."""

    def __init__(self, **settings):
        self.calls = []
        self.does = lambda call, asked: shapes.SendMessageResult(message_id="1")
        self.here = Host(load_settings({"MUFAKAT_GROUPS": "queue"}, settings), Metrics(), "boot", {})
        app = application(self.here, ALL_OPERATIONS)
        self.client = TestClient(NodeServer(app, app[DIRECT_WAY]))

    async def send_message(self, call, asked):
        self.calls.append((call, asked))
        done = self.does(call, asked)
        if isinstance(done, Exception):
            raise done
        return await done if asyncio.iscoroutine(done) else done

    @property
    def address(self):
        return str(self.client.make_url("/"))

    async def send(self, role=None, token=None, headers=(), **members):
        """Send a message as botocore does, and read the answer as it does."""
        request = serialized("SendMessage", self.address, **{"QueueUrl": "u", "MessageBody": "b", **members})
        if role:
            SigV4Auth(Credentials(role, token or f"token-of-{role}"), "sqs", "eu-central-1").add_auth(request)
        headers = {**dict(request.headers.items()), **dict(headers)}
        async with self.client.post("/", data=request.body, headers=headers) as response:
            return parsed("SendMessage", await response.read(), response.status, dict(response.headers))

    async def post_form(self, path="/", **parameters):
        headers = {"Content-Type": FORM}
        async with self.client.post(path, data=urlencode(parameters), headers=headers) as response:
            return response.status, await response.text()


@pytest.fixture
async def serving(monkeypatch):
    """Starts nodes with these settings."""
    nodes = []

    async def serve(**settings):
        node = Node(**settings)
        nodes.append(node)
        monkeypatch.setitem(OPERATIONS, "SendMessage", Row(shapes.SendMessage, "client", node.send_message))
        await node.client.start_server()
        return node

    yield serve
    for node in nodes:
        await node.client.close()


def error_of(answer):
    return answer["ResponseMetadata"]["HTTPStatusCode"], answer["Error"]["Code"]


async def test_boto3_asks_and_is_answered(serving):
    """The whole way: connection, headers, checksums of the answer."""
    node = await serving(auth_tokens=TOKENS)

    def ask():
        client = boto3.client(
            "sqs", endpoint_url=node.address, region_name="eu-central-1", aws_access_key_id="client",
            aws_secret_access_key="token-of-client",
        )  # fmt: skip
        return client.send_message(QueueUrl=f"{node.address}000000000000/a", MessageBody="hello")

    answer = await asyncio.to_thread(ask)

    ((call, asked),) = node.calls
    assert answer["MessageId"] == "1"
    assert answer["ResponseMetadata"]["RequestId"]
    assert (asked.message_body, call.role, call.group) == ("hello", "client", "queue")


async def test_a_call_that_boto3_tries_again_has_one_key(serving):
    """So a message is put in once, though its sender did not hear of it."""
    node = await serving()
    troubles = [OutcomeUnknown(), NoLeader(), Overloaded()]
    node.does = lambda call, asked: troubles.pop(0) if troubles else shapes.SendMessageResult(message_id="1")

    def ask():
        client = boto3.client(
            "sqs", endpoint_url=node.address, region_name="eu-central-1", aws_access_key_id="any",
            aws_secret_access_key="any", config=Config(retries={"mode": "standard", "max_attempts": 4}),
        )  # fmt: skip
        return client.send_message(QueueUrl="u", MessageBody="hello")

    assert (await asyncio.to_thread(ask))["MessageId"] == "1"
    assert len(node.calls) == 4
    assert len({call.idempotency_key for call, _ in node.calls}) == 1
    assert node.calls[0][0].idempotency_key


@pytest.mark.parametrize("name", ["amz-sdk-invocation-id", "aws-sdk-invocation-id"])
async def test_sdks_have_two_names_for_that_key(serving, name):
    """The second is of PHP's, which Laravel uses."""
    node = await serving()

    await node.send(headers={name: "5b6c"})

    assert [call.idempotency_key for call, _ in node.calls] == ["5b6c"]


@pytest.mark.parametrize(
    ("raised", "error"),
    [
        (SqsError("QueueDoesNotExist", "No."), (400, "AWS.SimpleQueueService.NonExistentQueue")),
        (NoLeader(), (503, "ServiceUnavailable")),
        (OutcomeUnknown(), (503, "ServiceUnavailable")),
        (Overloaded(), (403, "RequestThrottled")),
        (refused("quota"), (403, "RequestThrottled")),
        (refused("bad_request"), (400, "InvalidParameterValue")),
        (refused("too_large"), (400, "InvalidParameterValue")),
        (KeyError("a fault"), (500, "InternalFailure")),
    ],
    ids=lambda value: getattr(value, "reason", None) or type(value).__name__,
)
async def test_each_refusal_has_a_code_of_sqs(serving, caplog, raised, error):
    node = await serving()
    node.does = lambda call, asked: raised

    with caplog.at_level(logging.CRITICAL):
        answer = await node.send()

    assert error_of(answer) == error
    assert "fault" not in answer["Error"]["Message"]


async def test_the_older_protocol_is_answered_in_xml(serving):
    node = await serving()

    status, text = await node.post_form("/000000000000/a%2Fb", Action="SendMessage", MessageBody="hello")
    refusal = await node.post_form("/", Action="SendMessage")

    assert (status, node.calls[0][1].queue_url) == (200, "/000000000000/a%2Fb")
    assert "<SendMessageResult><MessageId>1</MessageId></SendMessageResult>" in text
    assert refusal[0] == 400
    assert "<Code>MissingParameter</Code>" in refusal[1]


@pytest.mark.parametrize(
    ("role", "token", "error"),
    [
        ("admin", None, None),
        ("client", None, None),
        ("reader", None, (403, "AccessDenied")),
        ("client", "token-of-admin", (403, "SignatureDoesNotMatch")),
        ("nobody", None, (403, "InvalidClientTokenId")),
        (None, None, (403, "MissingAuthenticationToken")),
    ],
)
async def test_where_tokens_are_in_use_a_request_is_signed_by_one(serving, role, token, error):
    node = await serving(auth_tokens=TOKENS)

    answer = await node.send(role, token)

    assert (error_of(answer) if "Error" in answer else None) == error
    assert len(node.calls) == (error is None)


async def test_a_token_may_come_as_it_is(serving):
    node = await serving(auth_tokens=TOKENS)

    await node.send(headers={"Authorization": "Bearer token-of-client"})

    assert [call.role for call, _ in node.calls] == ["client"]


@pytest.mark.parametrize(
    "headers", [{"Origin": "http://foreign.test"}, {"Host": "foreign.test"}, {"Sec-Fetch-Site": "cross-site"}]
)
async def test_no_foreign_page_reaches_the_queues(serving, headers):
    """A form needs no permission of the browser, so it is what such a page would send."""
    node = await serving()

    async with node.client.post("/", data={"Action": "SendMessage"}, headers=headers) as response:
        assert (response.status, "<Code>AccessDenied</Code>" in await response.text()) == (403, True)

    assert error_of(await node.send(headers=headers)) == (403, "AccessDenied")
    assert node.calls == []


async def test_what_is_none_of_sqs_is_answered_as_ever(serving):
    node = await serving()

    for options in ({"json": {}}, {"data": {"key": "a"}}, {"data": b""}):
        async with node.client.post("/", **options) as response:
            assert (response.status, response.headers["Allow"]) == (405, "GET")
            assert (await response.json())["reason"] == "method_not_allowed"
    async with node.client.post("/queue/pusj", json={}) as response:
        assert "the nearest is `POST /queue/push`" in (await response.json())["detail"]
    async with node.client.get("/000000000000/a") as response:
        assert response.status == 404


async def test_what_nobody_knows_or_can_read_is_refused(serving):
    node = await serving(body_bytes_max=70_000, value_bytes_max=60_000)

    async with node.client.post("/", headers={"X-Amz-Target": "AmazonSQS.Fly"}) as response:
        assert response.status == 400
        assert (await response.json(content_type=None))["__type"] == "com.amazonaws.sqs#UnknownOperationException"
    assert "InvalidAction" in (await node.post_form(Action="Fly"))[1]
    assert error_of(await node.send(MessageBody="a" * 70_000)) == (400, "InvalidParameterValue")
    assert "MessageId" in await node.send(MessageBody="a" * 69_000)


async def test_a_node_without_the_queues_says_where_they_are(serving):
    node = await serving(groups="lock", site="queue=10.0.0.1:8001,10.0.0.2:8001")

    answer = await node.send()

    assert error_of(answer) == (404, "InvalidAddress")
    assert "10.0.0.1:8001, 10.0.0.2:8001" in answer["Error"]["Message"]


async def test_what_a_client_that_has_gone_was_told_is_taken_back(serving):
    """Else its messages would be gone for as long as they are invisible."""
    node = await serving()
    taken_back, may_answer = [], asyncio.Event()

    async def receive(call, asked):
        call.take_back = lambda: taken_back.append(asked.message_body)
        await may_answer.wait()
        return shapes.SendMessageResult()

    node.does = receive
    gone = asyncio.ensure_future(node.send(MessageBody="gone"))
    await eventually(lambda: node.calls)
    gone.cancel()
    await eventually(lambda: taken_back)
    may_answer.set()
    await node.send(MessageBody="there")

    assert taken_back == ["gone"]


async def test_each_operation_is_counted_by_its_name(serving):
    """Who waits long for messages would hide how long it takes to send one."""
    node = await serving()

    await node.send()
    await node.post_form(Action="SendMessage")

    def count(route, status):
        labels = {"route": route, "method": "POST", "status": status}
        return node.here.metrics.registry.get_sample_value("http_request_seconds_count", labels)

    assert count("/AmazonSQS.SendMessage", "200") == 1
    assert count("/{account}/{queue}", "400") == 1
