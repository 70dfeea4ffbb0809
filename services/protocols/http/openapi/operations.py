"""Builds the OpenAPI description of each API operation: its request, responses, errors and links.

The links are defined in this module. All other details come from the table of operations (`services.base.api.table`).
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import msgspec
from msgspec import Struct

from mufakat_server.services.base.api.answers import NotKept
from mufakat_server.services.base.api.call import TIMEOUT_DIGITS_MAX
from mufakat_server.services.base.api.errors import ALWAYS, REFUSALS, refusal_as
from mufakat_server.services.base.api.operation import GET, Kind, Operation, Text
from mufakat_server.services.base.api.table import Table

from ..events import LAST_EVENT_ID
from ..routes import TIMEOUT_HEADER
from .schemas import Schema, Schemas, aliases_in, is_ignored, may_be_left_out, name_of, plain, ref_to

#: The name of the security scheme.
TOKEN = "token"
IDEMPOTENCY_KEY = "Idempotency-Key"
#: The values that `Call.idempotency_key` accepts. HTTP strips spaces at both ends of a header value.
_IDEMPOTENCY_KEY = {"type": "string", "minLength": 1, "maxLength": 128, "pattern": "^[!-~]([ -~]*[!-~])?$"}
#: Maps an operation to the operations that typically follow it. They become OpenAPI links.
NEXT: Mapping[str, tuple[str, ...]] = {
    "lock.acquire": ("lock.release", "lock.renew", "lock.validate", "lock.status"),
    "queue.enq": ("queue.deq", "queue.peek", "queue.stats"),
    "queue.push": ("queue.deq", "queue.pop", "queue.peek", "queue.stats"),
    "queue.deq": ("queue.ack", "queue.nack", "queue.extend", "queue.reject"),
    "cache.put": ("cache.get", "cache.line", "cache.delete"),
    "cache.incr": ("cache.get", "cache.line"),
}
#: Identifier fields, which a link passes on to the next operation.
_ID_FIELDS = ("key", "client_id", "token", "queue", "msg_id", "receipt")

_ENDLESS = "The response never ends, so Swagger UI cannot show it. Run the request with `curl -N` instead."


def http_operations(operation: Operation, schemas: Schemas, table: Table) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yields each HTTP path of the operation with its description. A WebSocket-only operation has none."""
    for path in operation.paths:
        described = _about(operation) | _request(operation, schemas) | _responses(operation, table)
        if operation.events:
            described["description"] = f"{described.get('description', '')}\n\n{_ENDLESS}".lstrip()
        if path != operation.at.path:
            described["operationId"] = path.strip("/").replace("/", ".")
            described["description"] = f"The same as `{operation.at.method} {operation.at.path}`."
            described["x-same-as"] = operation.name
        yield path, described


def stream_operation(operation: Operation) -> dict[str, Any]:
    """Describes a WebSocket-only operation, with enough detail to render a request form."""
    return {
        "name": operation.name,
        **{name: value for name, value in _about(operation).items() if name not in ("operationId", "security")},
        "body": ref_to(operation.body),
        "example": operation.example,
        "events": {name: ref_to(kind) for name, kind in operation.events.items()},
    }


def _about(operation: Operation) -> dict[str, Any]:
    found = {
        "operationId": operation.name,
        "tags": [operation.name.partition(".")[0]],
        # Remove backticks, because summaries are not rendered as Markdown.
        "summary": operation.sentence.replace("`", ""),
        "description": plain(operation.text),
        "security": [] if operation.right == "public" else [{TOKEN: []}],
        "x-role": operation.right,
        "x-group": operation.group,
    }
    return {name: value for name, value in found.items() if value != ""}


# Requests


def _request(operation: Operation, schemas: Schemas) -> dict[str, Any]:
    headers = list(_headers(operation))
    if operation.at.method == GET:
        return {"parameters": [*_query(operation, schemas), *headers]}
    schema = schemas.components[name_of(operation.body)]
    is_needed = any(name in schema for name in ("required", "oneOf", "allOf"))
    content = {"schema": ref_to(operation.body), "example": operation.example}
    return {"parameters": headers, "requestBody": {"required": is_needed, "content": {"application/json": content}}}


def _query(operation: Operation, schemas: Schemas) -> Iterator[dict[str, Any]]:
    """Yields the query parameters. OpenAPI cannot express "either A or B" here, so such rules are added as text."""
    kind = operation.body
    aliases = {word: alias for alias, word in aliases_in(kind).items()}
    fields = {field.encode_name: field for field in msgspec.structs.fields(kind)}
    for name, schema in schemas.parameters(kind).items():
        text = [schema.pop("description", "")]
        if name in aliases:
            text.append(f"`{aliases[name]}` means the same.")
        text += _constraints(kind, name)
        parameter: dict[str, Any] = {"name": name, "in": "query", "schema": schema}
        if any(text):
            parameter["description"] = " ".join(filter(None, text))
        parameter["required"] = fields[name].required or (name in aliases and not may_be_left_out(fields[name]))
        if name in operation.example:
            parameter["example"] = operation.example[name]
        yield parameter


def _constraints(kind: type[Struct], name: str) -> Iterator[str]:
    """Yields sentences that name the alternatives to this parameter and the parameters that it excludes."""
    others = [other for choice in getattr(kind, "ONE_OF", ()) if name in choice for other in choice if other != name]
    if others:
        yield f"Give either this or `{others[0]}`."
    without = [other for both in getattr(kind, "NOT_BOTH", ()) if name in both for other in both if other != name]
    if without:
        yield f"Cannot be combined with {' or '.join(f'`{other}`' for other in without)}."


def _headers(operation: Operation) -> Iterator[dict[str, Any]]:
    if NotKept in operation.answers:
        text = "A unique string for this request. A retry with the same key is not executed again."
        yield {"name": IDEMPOTENCY_KEY, "in": "header", "description": text, "schema": _IDEMPOTENCY_KEY}
    elif "idempotency_key_reused" in operation.refuses:
        # This is a cache read. It validates the header only if it takes a fill lease (the right to load a missing
        # value). Otherwise any header value is accepted, so the schema has no pattern.
        text = "Works as for a write, but only if the request takes a fill lease."
        yield {"name": IDEMPOTENCY_KEY, "in": "header", "description": text, "schema": {"type": "string"}}
    if "no_leader" in operation.refuses:
        text = "How long the client waits, including `wait`. A slow cluster may use this time instead of failing."
        schema = {"type": "string", "pattern": f"^[0-9]{{1,{TIMEOUT_DIGITS_MAX}}}$"}
        yield {"name": TIMEOUT_HEADER, "in": "header", "description": text, "schema": schema}
    if operation.kind is Kind.EVENTS:
        yield {
            "name": LAST_EVENT_ID,
            "in": "header",
            "description": "The same as `since`. Browsers send it when they reconnect.",
            "schema": {"type": "string"},
        }


# Successful responses


def _responses(operation: Operation, table: Table) -> dict[str, Any]:
    done: dict[str, Any] = {"description": "Success, or `ok: false` with an expected reason."}
    links = links_of(operation, table)
    if links:
        done["links"] = links
    if operation.kind is Kind.EVENTS:
        content = {"text/event-stream": {"schema": {"oneOf": list(_server_sent(operation))}}}
        done |= {"description": "Server-sent events. The schema describes one event.", "content": content}
    elif operation.kind is Kind.FILE:
        done |= {"description": "A file.", "content": _bytes(operation.media_types)}
    else:
        refs = [ref_to(kind) for kind in operation.answers if kind is not Text]
        # Use `anyOf` and not `oneOf`. The schemas allow extra fields, so a response may match several of them.
        done["content"] = {"application/json": {"schema": refs[0] if len(refs) == 1 else {"anyOf": refs}}}
        done["content"] |= _bytes(operation.media_types)
    refused = {str(status): _ref_to_response(reasons) for status, reasons in refusals_of(operation).items()}
    return {"responses": {"200": done, **refused}}


def _bytes(media_types: Sequence[str]) -> dict[str, Any]:
    return {each: {"schema": {"type": "string"}} for each in media_types}


def _server_sent(operation: Operation) -> Iterator[Schema]:
    """Yields one schema for each type of event data, with the names of the events that carry this type."""
    for kind in dict.fromkeys(operation.events.values()):
        names = [name for name, data in operation.events.items() if data is kind]
        properties = {
            "id": {"type": "string", "description": "The position from which to resume after this event."},
            "event": {"type": "string", "enum": names},
            "data": {"type": "string", "contentMediaType": "application/json", "contentSchema": ref_to(kind)},
        }
        yield {"type": "object", "properties": properties, "required": ["event", "data"]}


# Error responses


def refusals_of(operation: Operation) -> dict[int, list[str]]:
    """Returns the possible error reasons of the operation, grouped by HTTP status."""
    reasons = {*ALWAYS, *operation.refuses}
    if operation.right == "public":
        reasons.remove("unauthenticated")
    if operation.group:
        # Returned by a node that does not host the group.
        reasons.add("no_such_route")
    found: dict[int, list[str]] = {}
    for reason, refusal in REFUSALS.items():
        if reason in reasons:
            found.setdefault(refusal.status, []).append(reason)
    return found


def shared_responses(table: Table) -> dict[str, Any]:
    """Returns the shared error responses by name. Each distinct list of error reasons gets one response."""
    shared = {tuple(reasons) for each in table for reasons in refusals_of(each).values()}
    return {_response_name(reasons): _response(reasons) for reasons in sorted(shared)}


def _response_name(reasons: Sequence[str]) -> str:
    return "-or-".join(reasons)


def _ref_to_response(reasons: Sequence[str]) -> Schema:
    return {"$ref": f"#/components/responses/{_response_name(reasons)}"}


def _response(reasons: Sequence[str]) -> dict[str, Any]:
    refs = [ref_to(refusal_as(reason)) for reason in reasons]
    found: dict[str, Any] = {
        "description": "\n\n".join(f"`{reason}`: {plain(REFUSALS[reason].when)}" for reason in reasons),
        "content": {"application/json": {"schema": refs[0] if len(refs) == 1 else {"oneOf": refs}}},
    }
    if any(REFUSALS[reason].retry_after_s for reason in reasons):
        schema = {"type": "integer", "minimum": 1}
        found["headers"] = {"Retry-After": {"description": "Seconds to wait before retrying.", "schema": schema}}
    return found


# Links


def links_of(operation: Operation, table: Table) -> dict[str, Any]:
    """Returns the OpenAPI links to the operations that follow this operation, by name."""
    following = (table.by_name[name] for name in NEXT.get(operation.name, ()) if name in table.by_name)
    return {each.name: _link(operation, each) for each in following}


def _link(before: Operation, after: Operation) -> dict[str, Any]:
    """Builds the link from `before` to `after`. Identifiers come from the response of `before`, or else from its
    request. Other required fields get their values from the example of `after`.
    """
    response_fields = {field.encode_name for field in msgspec.structs.fields(before.answers[0])}
    request_fields = before.body.__struct_fields__
    fields = [field for field in msgspec.structs.fields(after.body) if not is_ignored(after.body, field)]
    ids = {
        name: f"$response.body#/{name}" if name in response_fields else f"$request.body#/{name}"
        for name in (field.encode_name for field in fields)
        if name in _ID_FIELDS and (name in response_fields or name in request_fields)
    }
    if after.at.method == GET:
        return {"operationId": after.name, "parameters": ids}
    needed = {field.encode_name for field in fields if field.required}
    body = {name: value for name, value in after.example.items() if name in needed}
    return {"operationId": after.name, "requestBody": body | ids}
