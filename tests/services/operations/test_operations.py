"""Tests that routes, roles, metrics and docs are all derived from the table of operations."""

import re
from typing import Any

import msgspec
import pytest
from aiohttp import web
from msgspec import Struct

from docs import tables
from mufakat_server.common.net import parse_errors
from mufakat_server.common.settings.loading import load_settings
from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.services.app import create_app
from mufakat_server.services.base.api.answers import Answer
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.operation import BY_STREAM, GET, POST, Operations, Text, post
from mufakat_server.services.base.api.table import Table
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.operations.catalogue import OPERATIONS
from mufakat_server.services.protocols.http import pages
from mufakat_server.services.protocols.http.openapi import document as openapi
from mufakat_server.services.protocols.http.routes import CONTEXT
from mufakat_server.services.protocols.sqs import route as sqs
from mufakat_server.services.server.web_app import application
from tests.helpers import serving

TOKENS = "reader:token-of-reader,client:token-of-client,admin:token-of-admin"


def test_every_route_comes_from_the_table():
    """A route outside the table would have no role and no docs. The exceptions are the stream, the OpenAPI
    document, the web pages and SQS, which has its own table."""
    app = create_app(load_settings({}, {}))

    served = {(route.method, route.resource.canonical) for route in app.router.routes() if route.method != "HEAD"}

    others = ("/stream", "/openapi.json", *pages.PAGES, pages.FILES)
    assert served == {*OPERATIONS.by_path, *((GET, each) for each in others), ("POST", sqs.ANY_OPERATION)}


def test_every_operation_is_described():
    """Checks the name (`group.verb` or `group.noun.verb`), the summary, the example, `ok` and the method."""
    for operation in OPERATIONS:
        family, _, verb = operation.name.partition(".")
        assert family == (operation.group or family) and re.fullmatch(r"([a-z]+\.)?[a-z_]+", verb)
        assert operation.sentence.endswith(".") and operation.sentence[0].isupper(), operation.sentence
        msgspec.json.decode(msgspec.json.encode(operation.example), type=operation.body)
        assert all(kind is Text or "ok" in kind.__struct_fields__ for kind in operation.answers), operation.name
        assert operation.at is BY_STREAM or operation.at.method in (GET, POST), operation.name


# Operations of other groups


def app_of(table: Table, **settings: Any) -> web.Application:
    """Returns the application of a node that hosts only the `lock` group."""
    known = load_settings({}, {"groups": "lock", **settings})
    return application(NodeContext(settings=known, metrics=Metrics(), boot="b", nodes={}), table)


async def refusal_of(path: str, method: str = "POST", **settings: Any) -> dict[str, Any]:
    async with serving(app_of(OPERATIONS, **settings)) as client, client.request(method, path) as response:
        assert response.status == 404
        return await response.json()


@pytest.mark.long
async def test_a_request_for_another_group_returns_that_groups_addresses():
    """The addresses are more useful to the client than a hint about the most similar local route."""
    told = await refusal_of("/queue/enq", site="queue=127.0.0.1:8100,127.0.0.1:8101;cache=[::1]:8200")

    assert (told["reason"], told["operation"], told["group"]) == ("no_such_route", "queue.enq", "queue")
    assert (told["groups"], told["addresses"]) == (["lock"], ["127.0.0.1:8100", "127.0.0.1:8101"])
    assert "this node hosts `lock`; use 127.0.0.1:8100, 127.0.0.1:8101." in told["detail"]

    unknown = await refusal_of("/cache/read?key=a", "GET")
    assert "addresses" not in unknown
    assert unknown["detail"].endswith("use a node of `cache`.")


@pytest.mark.parametrize(
    ("path", "nearest"),
    [("/lock/aquire?x=1", "`POST /lock/acquire`"), ("/lock%2Fstatus2", "`GET /lock/status`"),
     ("/x", "the nearest is"), ("/" + "x" * 5000, "the nearest is"),
     ("/queue/enqq", "`POST /queue/enq`, an operation of the group `queue`"),
     # By spelling alone, the nearest routes would be a purge, a deletion, a list and a read.
     ("/queue/get", "`POST /queue/deq`"), ("/queue/declare", "`POST /queue/config`"),
     ("/lock/unlock", "`POST /lock/release`"), ("/cache/set", "`POST /cache/put`")],
)  # fmt: skip
async def test_an_unknown_route_suggests_the_most_similar_route(path, nearest):
    told = await refusal_of(path)

    assert told["reason"] == "no_such_route"
    assert nearest in told["detail"]
    assert len(told["detail"]) < 300


# Adding an operation: one struct, one function, one row


class EchoBody(Struct, forbid_unknown_fields=True):
    text: str


class Echoed(Answer, kw_only=True):
    """The echoed text."""

    text: str


toys = Operations("lock")


@toys.answers("lock.echo", post("/lock/echo", "/lock/parrot"), right="admin", example={"text": "hello"})
async def echo(call: Call, body: EchoBody) -> Echoed:
    """Echoes the text."""
    return Echoed(text=body.text)


async def test_a_new_operation_appears_in_routes_roles_metrics_docs_and_openapi(monkeypatch):
    toy_table = Table([*OPERATIONS, *toys])
    app = app_of(toy_table, auth_tokens=TOKENS)
    async with serving(app) as client:
        asked = [
            await client.post(path, json={"text": "a"}, headers={"Authorization": f"Bearer token-of-{role}"})
            for path, role in [("/lock/echo", "admin"), ("/lock/parrot", "admin"), ("/lock/echo", "client")]
        ]
        mistyped = await client.post("/lock/ecko", headers={"Authorization": "Bearer token-of-admin"})
        hint = (await mistyped.json())["detail"]
        answers = [await response.json() for response in asked[:2]]

    assert [response.status for response in asked] == [200, 200, 403]
    assert answers == [{"ok": True, "text": "a"}] * 2
    assert "`POST /lock/echo`" in hint
    counted = {"route": "/lock/echo", "method": "POST", "status": "200"}
    assert app[CONTEXT].metrics.registry.get_sample_value("http_request_seconds_count", counted) == 1

    monkeypatch.setattr(tables, "OPERATIONS", toy_table)
    row = next(line for line in tables.operations("lock") if "/lock/echo" in line)
    assert row == "| `POST /lock/echo`, `POST /lock/parrot`: Echoes the text. Role `admin`. | `text` | `text` |"
    described = openapi.document(toy_table)["paths"]["/lock/echo"]["post"]
    assert (described["summary"], described["x-role"]) == ("Echoes the text.", "admin")


def test_two_operations_cannot_share_a_path():
    again = Operations("lock")
    again.answers("lock.acquire2", post("/lock/acquire"))(echo)

    with pytest.raises(AssertionError, match="the same path"):
        Table([*OPERATIONS, *again])


# Errors after a command was applied


class Counted(Answer, kw_only=True):
    count: int


@pytest.mark.long
async def test_the_undo_hook_runs_if_the_response_cannot_be_built():
    """A lock must not stay granted to a client that received an error."""
    taken_back = []
    failing = Operations("lock")

    @failing.answers("lock.fail", post("/lock/fail"))
    async def fail(call: Call, body: EchoBody) -> Counted:
        """Sets an undo hook, then fails to build the response."""
        call.undo = lambda: taken_back.append(body.text)
        return msgspec.convert({"ok": True}, Counted)

    async with serving(app_of(Table([*OPERATIONS, *failing]))) as client:
        response = await client.post("/lock/fail", json={"text": "a"})

    assert (response.status, taken_back) == (500, ["a"])


def test_the_error_for_a_misspelled_field_knows_the_valid_fields():
    for operation, field in ((each, field) for each in OPERATIONS for field in each.example):
        wrong = {name if name != field else f"{name}x": value for name, value in operation.example.items()}
        with pytest.raises(msgspec.ValidationError) as refused:
            msgspec.json.decode(msgspec.json.encode(wrong), type=operation.body)

        sentence = parse_errors.describe_decode_error(refused.value, operation.body, text=msgspec.json.encode(wrong))
        assert "no field is accepted here" not in sentence, operation.name
