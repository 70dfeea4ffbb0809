"""Tests that the OpenAPI document is valid, matches the table of operations and is served without a token."""

from collections.abc import Mapping
from functools import cache
from typing import Any

import pytest
from aiohttp import web
from jsonschema import Draft202012Validator

from mufakat_server.common.settings.loading import load_settings
from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.services.base.api.operation import GET
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.operations.catalogue import OPERATIONS
from mufakat_server.services.protocols.http.openapi.document import document
from mufakat_server.services.protocols.http.openapi.schemas import ref_to
from mufakat_server.services.server.web_app import application
from tests.helpers import serving


@cache
def described() -> dict[str, Any]:
    return document(OPERATIONS)


def by_name() -> dict[str, Mapping[str, Any]]:
    """Returns the document's operations by name."""
    return {
        operation["operationId"]: operation for path in described()["paths"].values() for operation in path.values()
    }


def is_valid(body: Any, schema: Mapping[str, Any]) -> bool:
    return Draft202012Validator({**schema, "components": described()["components"]}).is_valid(body)


@pytest.mark.long
def test_the_document_is_valid_openapi_3_1():
    # `make test` does not install this package.
    from openapi_spec_validator import OpenAPIV31SpecValidator

    assert [error.message for error in OpenAPIV31SpecValidator(described()).iter_errors()] == []


def test_every_operation_is_in_the_document():
    """An alias path appears as a separate operation."""
    of_streams = {each["name"] for each in described()["x-stream-operations"]}

    assert {each.name for each in OPERATIONS} == (by_name().keys() | of_streams) - {"cache.write"}
    assert by_name()["cache.write"]["requestBody"] == by_name()["cache.put"]["requestBody"]


@pytest.mark.parametrize("operation", [*OPERATIONS], ids=lambda operation: operation.name)
def test_an_example_fits_its_own_schema(operation):
    if operation.at.method != GET:
        assert is_valid(operation.example, ref_to(operation.body))
        return
    parameters = {each["name"]: each for each in by_name()[operation.name]["parameters"] if each["in"] == "query"}
    assert operation.example.keys() <= parameters.keys()
    assert all(is_valid(value, parameters[name]["schema"]) for name, value in operation.example.items())
    assert all(name in operation.example for name, each in parameters.items() if each["required"])


def test_every_request_field_has_a_description():
    """The descriptions are shown in generated forms."""
    bodies = {name: schema for name, schema in described()["components"]["schemas"].items() if not is_told(schema)}

    silent = [
        (name, field)
        for name, schema in bodies.items()
        for field, shown in schema["properties"].items()
        if not shown.get("description")
    ]
    assert silent == []


def test_only_the_fields_of_older_clients_are_described_as_ignored():
    """An optional field that takes any JSON counts as ignored unless it has a description."""
    schemas = described()["components"]["schemas"].values()

    ignored = {name for each in schemas for name, field in each["properties"].items() if field.get("x-ignored")}

    assert ignored == {"mode", "queue", "payload"}


def is_told(schema: Mapping[str, Any]) -> bool:
    """Returns True for a response schema. Unlike request schemas, response schemas allow additional fields."""
    return "additionalProperties" not in schema


@pytest.mark.parametrize(
    ("name", "body", "is_right"),
    [
        ("lock.release", {"key": "A", "client_id": "c"}, True),
        ("lock.release", {"name": "A", "client_id": "c", "key": None}, True),
        ("lock.release", {"name": "A", "client_id": "c", "key": "A"}, False),
        ("lock.release", {"key": "A"}, False),
        ("lock.release", {"key": "", "client_id": "c"}, False),
        ("lock.force_release", {"key": "A"}, True),
        ("lock.force_release", {"key": "A", "client_id": "c", "owner": "c"}, False),
        ("queue.ack", {"msg_id": "1", "receipt": "2"}, True),
        ("queue.ack", {"messages": ["1"], "receipt": "2"}, False),
        ("queue.enq_batch", {"messages": [{"value": None}, {"payload": None}]}, True),
        ("queue.enq_batch", {"messages": [{"value": 1, "payload": 1}]}, False),
        ("queue.ack", {"msg_id": "1", "result": None}, True),
        ("queue.ack", {"messages": ["1"], "result": None}, False),
        ("queue.ack", {"msg_id": "1", "result": 1, "result_missing": "too large"}, False),
        ("queue.push", {"queue": "q", "payload": 1, "batch": "b", "member": "a"}, True),
        ("queue.push", {"queue": "q", "payload": 1, "batch": "b"}, False),
        ("queue.push", {"queue": "q", "payload": 1, "batch": "b", "member": "a", "dedup_id": "a"}, False),
        ("queue.job", {"queue": "q", "dedup_id": "a"}, True),
        ("queue.job", {"queue": "q"}, False),
        ("cache.put", {"key": "a", "val": None}, True),
        ("cache.put", {"key": "a"}, False),
        ("cache.commit", {"delete": ["\x100:%FF"], "if_versions": {"\x1015:a b": 1}}, True),
        ("cache.put", {"key": "\x1016:a", "val": 1}, False),
        ("cache.put", {"key": "a", "val": 1, "tags": ["\x101:a"]}, False),
        ("cache.get", {"key": "a", "stale_ok": False, "wait": 1}, True),
        ("cache.get", {"key": "a", "stale_ok": True, "wait": 1}, False),
    ],
)
def test_schemas_include_the_rules_that_are_validated_in_code(name, body, is_right):
    """These rules cover mutually exclusive fields and valid names."""
    assert is_valid(body, ref_to(OPERATIONS.by_name[name].body)) is is_right


def test_links_use_only_fields_of_the_target_operation():
    """Renaming a field on only one side would break the link."""
    links = [link for each in by_name().values() for link in each["responses"]["200"].get("links", {}).values()]

    assert links
    for link in links:
        operation = OPERATIONS.by_name[link["operationId"]]
        assert {*link.get("parameters", {}), *link.get("requestBody", {})} <= {*operation.body.__struct_fields__}


def app_of(groups: str) -> web.Application:
    settings = load_settings({}, {"groups": groups, "auth_tokens": "admin:a-token-of-an-operator"})
    return application(NodeContext(settings=settings, metrics=Metrics(), boot="b", nodes={}), OPERATIONS)


@pytest.mark.long
async def test_every_node_describes_all_operations_with_an_etag_and_without_a_token():
    """The docs page loads the document and has no token."""
    async with serving(app_of("lock,queue,cache")) as one, serving(app_of("queue,cache")) as other:
        first, second = await one.get("/openapi.json"), await other.get("/openapi.json")
        again = await one.get("/openapi.json", headers={"If-None-Match": first.headers["ETag"]})

        assert (first.status, await first.json()) == (200, described())
        assert (await second.json())["paths"].keys() == described()["paths"].keys()
        assert (again.status, await again.read()) == (304, b"")
