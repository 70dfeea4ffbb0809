"""Tests the HTTP layer of SQS (routing, authentication and errors) with stub operations."""

import asyncio
from urllib.parse import urlencode

import pytest
from aiohttp.test_utils import TestClient
from botocore.auth import SigV4Auth
from botocore.credentials import Credentials

from mufakat_server.common.settings.loading import load_settings
from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.raft.errors import NoLeader, OutcomeUnknown, Overloaded
from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.operations.catalogue import OPERATIONS as ALL_OPERATIONS
from mufakat_server.services.protocols.http.routes import FAST_PATH
from mufakat_server.services.protocols.sqs import shapes
from mufakat_server.services.protocols.sqs.errors import SqsError, no_such_queue
from mufakat_server.services.protocols.sqs.table import OPERATIONS, Row
from mufakat_server.services.server.web_app import application
from tests.helpers import NodeServer, eventually
from tests.services.protocols.sqs.requests import parsed, serialized
from tests.services.protocols.sqs.server import client_of

TOKENS = "reader:token-of-reader,client:token-of-client,admin:token-of-admin"
FORM = "application/x-www-form-urlencoded"


class Node:
    """A node's HTTP server with a stub `SendMessage`. `calls` records its requests, and `does` sets its behaviour."""

    def __init__(self, **settings):
        self.calls = []
        self.does = lambda call, asked: shapes.SendMessageResult(message_id="1")
        self.context = NodeContext(load_settings({"MUFAKAT_GROUPS": "queue"}, settings), Metrics(), "boot", {})
        app = application(self.context, ALL_OPERATIONS)
        self.client = TestClient(NodeServer(app, app[FAST_PATH]))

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
        """Sends a message with botocore's serializer and returns the parsed response."""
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
    """A factory that starts a node with the given settings."""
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


async def test_signed_boto3_retries_share_one_idempotency_key(serving, monkeypatch):
    """The message is therefore enqueued once, even if the sender did not receive the response."""
    monkeypatch.setattr("botocore.retries.standard.ExponentialBackoff.delay_amount", lambda *_: 0)
    node = await serving(auth_tokens=TOKENS)
    troubles = [OutcomeUnknown(), NoLeader(), Overloaded()]
    node.does = lambda call, asked: troubles.pop(0) if troubles else shapes.SendMessageResult(message_id="1")
    client = client_of(node.client.port, retries={"mode": "standard", "max_attempts": 4})

    answer = await asyncio.to_thread(client.send_message, QueueUrl="u", MessageBody="hello")

    call, asked = node.calls[0]
    assert answer["MessageId"] == "1" and answer["ResponseMetadata"]["RequestId"]
    assert (asked.message_body, call.token.role, call.group) == ("hello", "client", "queue")
    assert call.idempotency_key
    assert [each.idempotency_key for each, _ in node.calls] == [call.idempotency_key] * 4


async def test_the_key_of_a_proxy_counts_only_without_an_invocation_id(serving):
    """A proxy makes a new key for each attempt of the SDK. The PHP SDK has `aws` in the name of its header."""
    node = await serving()

    await node.send(headers={"Idempotency-Key": "proxy"})
    await node.send(headers={"Idempotency-Key": "proxy", "amz-sdk-invocation-id": "sdk"})
    await node.send(headers={"aws-sdk-invocation-id": "php"})

    assert [call.idempotency_key for call, _ in node.calls] == ["proxy", "sdk", "php"]


@pytest.mark.parametrize(("headers", "status"), [({"amz-sdk-invocation-id": "one"}, 200), ({}, 503)])
async def test_node_repeats_a_request_after_losing_the_leader_only_if_it_has_a_key(serving, headers, status):
    node = await serving()
    outcomes = [OutcomeUnknown(), shapes.SendMessageResult(message_id="1")]
    node.does = lambda call, asked: outcomes.pop(0)

    answer = await node.send(headers=headers)

    assert answer["ResponseMetadata"]["HTTPStatusCode"] == status


async def test_repeated_request_keeps_the_time_limit_and_the_unknown_outcome(serving):
    node = await serving(request_timeout_ms="100", leader_wait_ms="50")
    node.does = lambda call, asked: OutcomeUnknown() if len(node.calls) == 1 else asyncio.Event().wait()

    answer = await node.send(headers={"amz-sdk-invocation-id": "one"})

    assert (len(node.calls), error_of(answer)) == (2, (503, "ServiceUnavailable"))
    assert "may or may not" in answer["Error"]["Message"]


async def test_each_error_maps_to_an_sqs_error_code(serving):
    node = await serving()
    for raised, error in (
        (SqsError("QueueDoesNotExist", "No."), (400, "AWS.SimpleQueueService.NonExistentQueue")),
        (NoLeader(), (503, "ServiceUnavailable")),
        (OutcomeUnknown(), (503, "ServiceUnavailable")),
        (Overloaded(), (403, "RequestThrottled")),
        (refused("quota"), (403, "RequestThrottled")),
        (refused("bad_request"), (400, "InvalidParameterValue")),
        (refused("too_large"), (400, "InvalidParameterValue")),
        (KeyError("a fault"), (500, "InternalFailure")),
    ):
        node.does = lambda call, asked, raised=raised: raised
        answer = await node.send()

        assert error_of(answer) == error, raised
        assert "fault" not in answer["Error"]["Message"]


async def test_query_protocol_gets_xml_responses(serving):
    node = await serving()

    status, text = await node.post_form("/000000000000/a%2Fb", Action="SendMessage", MessageBody="hello")
    refusal = await node.post_form("/", Action="SendMessage")
    node.does = lambda call, asked: no_such_queue()
    _, no_queue = await node.post_form("/000000000000/a", Action="SendMessage", MessageBody="hello")

    assert (status, node.calls[0][1].queue_url) == (200, "/000000000000/a%2Fb")
    assert "<SendMessageResult><MessageId>1</MessageId></SendMessageResult>" in text
    assert refusal[0] == 400
    assert "<Code>MissingParameter</Code>" in refusal[1]
    assert "<Message>The specified queue does not exist for this wsdl version.</Message>" in no_queue


async def test_request_must_be_signed_if_tokens_are_configured(serving):
    """A bearer token is accepted instead of a signature."""
    node = await serving(auth_tokens=TOKENS)

    assert error_of(await node.send("reader")) == (403, "AccessDenied")
    assert error_of(await node.send("client", "token-of-admin")) == (403, "SignatureDoesNotMatch")
    assert error_of(await node.send("nobody")) == (403, "InvalidClientTokenId")
    assert error_of(await node.send()) == (403, "MissingAuthenticationToken")
    assert node.calls == []
    for options in ({"role": "admin"}, {"role": "client"}, {"headers": {"Authorization": "Bearer token-of-client"}}):
        assert "MessageId" in await node.send(**options)
    assert [call.token.role for call, _ in node.calls] == ["admin", "client", "client"]


@pytest.mark.parametrize(
    "headers",
    [
        {"Origin": "http://foreign.test"},
        {"Origin": "http://127.0.0.1:3000"},
        {"Host": "foreign.test"},
        {"Sec-Fetch-Site": "cross-site"},
    ],
)
async def test_cross_site_request_is_rejected(serving, headers):
    """Browsers send forms without a CORS preflight, so a page on another site would use a form."""
    node = await serving()

    async with node.client.post("/", data={"Action": "SendMessage"}, headers=headers) as response:
        assert (response.status, "<Code>AccessDenied</Code>" in await response.text()) == (403, True)

    assert error_of(await node.send(headers=headers)) == (403, "AccessDenied")
    assert node.calls == []


async def test_non_sqs_requests_get_the_usual_responses(serving):
    node = await serving()

    for options in ({"json": {}}, {"data": {"key": "a"}}, {"data": b""}):
        async with node.client.post("/", **options) as response:
            assert (response.status, response.headers["Allow"]) == (405, "GET")
            assert (await response.json())["reason"] == "method_not_allowed"
    async with node.client.post("/queue/pusj", json={}) as response:
        assert "the nearest is `POST /queue/push`" in (await response.json())["detail"]
    async with node.client.get("/000000000000/a") as response:
        assert response.status == 404


async def test_unknown_operation_is_rejected(serving):
    node = await serving()

    async with node.client.post("/", headers={"X-Amz-Target": "AmazonSQS.Fly"}) as response:
        assert response.status == 400
        assert (await response.json(content_type=None))["__type"] == "com.amazonaws.sqs#UnknownOperationException"
    assert "InvalidAction" in (await node.post_form(Action="Fly"))[1]
    assert "<Code>MissingAction</Code>" in (await node.post_form("/000000000000/jobs", MessageBody="1"))[1]


async def test_node_without_the_queue_group_returns_its_addresses(serving):
    node = await serving(groups="lock", site="queue=10.0.0.1:8001,10.0.0.2:8001")

    answer = await node.send()

    assert error_of(answer) == (404, "InvalidAddress")
    assert "10.0.0.1:8001, 10.0.0.2:8001" in answer["Error"]["Message"]


async def test_result_for_a_disconnected_client_is_undone(serving):
    """Otherwise the client's messages would stay invisible until the visibility timeout."""
    node = await serving()
    taken_back, may_answer = [], asyncio.Event()

    async def receive(call, asked):
        call.undo = lambda: taken_back.append(asked.message_body)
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
    """With a single label, long polls would hide the latency of sends."""
    node = await serving()

    await node.send()
    await node.post_form(Action="SendMessage")

    def count(route, status):
        labels = {"route": route, "method": "POST", "status": status}
        return node.context.metrics.registry.get_sample_value("http_request_seconds_count", labels)

    assert count("/AmazonSQS.SendMessage", "200") == 1
    assert count("/{account}/{queue}", "400") == 1
