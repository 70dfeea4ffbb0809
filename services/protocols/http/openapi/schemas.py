"""Generates the JSON schemas of requests and responses, and adds the rules that msgspec cannot express.

The schemas must match the actual behavior, so they include the rules that handlers check, such as fields that
exclude each other. A response field that is always sent is required. Responses allow extra fields, so that future
releases can add some.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import msgspec
from msgspec import NODEFAULT, UNSET, Raw, Struct
from msgspec.inspect import CollectionType, DictType, Metadata, StructType, Type, UnionType, type_info

from mufakat_server.common.names import ALIASES, has_alias

Schema = dict[str, Any]

REF = "#/components/schemas/{name}"
#: Without this format, code generators often use 32-bit integers.
_INTEGER_FORMAT = "int64"

#: Matches the *escaped name* of a Redis key that is binary or not in database 0 (`services.cache.databases`). The
#: pattern is slightly too lax: it also matches an escaped text key of database 0, which the server rejects.
_ESCAPED_NAME = r"^\u0010(1[0-5]|[0-9]):([ -$&-~]|%([0189A-F][0-9A-F]|25|7F))*$"
#: The request fields of the cache that contain keys.
_CACHE_KEY_FIELDS = ("key", "keys", "delete", "if_versions")

#: Descriptions of response fields, keyed by `service.field`.
_RESPONSE_FIELD_DOCS = {
    "cache.type": "The Redis type: `string` (any JSON, or a bitmap), `hash`, `list`, `set`, `zset` or `stream`.",
    "cache.val": "The value: any JSON. A Redis collection is an object with its `$type`, its `length` and its first "
    "`items`, at most 1,000. Writing that object back replaces the collection with a `string`.",
}
#: Descriptions of request fields, keyed by `field` or `service.field`. If a struct has its own description of the
#: field, that description is appended to the text from this table.
_FIELD_DOCS = {
    "add": "The server to add as a member",
    "address": "The client address of the server, as `host:port`",
    "after": "The pagination cursor",
    "by": "The amount to add, which may be negative",
    "cache.key": "The cache key. A Redis key that is binary or not in database 0 has an escaped name: U+0010, "
    "the database, a colon and the percent-encoded key",
    "client_id": "The owner that holds or requests the lock",
    "dead_ttl": "Seconds after which a dead letter is dropped; 0 or default: never",
    "delay": "Seconds before the message can be delivered",
    "format": "The response format; by default, the `Accept` header selects it",
    "group": "`lock`, `queue` or `cache`",
    "if_version": "Only if the value has this version",
    "keys": "The cache keys",
    "lease": "The fill lease for the key",
    "lease_ttl": "The duration of the fill lease, in seconds",
    "limit": "The maximum number of items in the response",
    "limits": "The limits to change",
    "lock.key": "The name of the lock",
    "lock.value": "The value of the hold",
    "max": "The maximum number of messages",
    "max_bytes": "The maximum size of the queue without dead letters, in bytes",
    "max_dead": "The number of dead letters above which the oldest are dropped; default: no limit",
    "max_dead_bytes": "The bytes of dead letters above which the oldest are dropped; default: no limit",
    "max_deliveries": "Deliveries after which a message becomes a dead letter; 0: never",
    "max_messages": "The maximum number of messages in the queue, without dead letters",
    "message_ttl": "The default time to live of a message, in seconds; 0: unlimited",
    "mode": "The lock mode: exclusive or shared",
    "msg_id": "The id of the message",
    "msg_ids": "The ids of the messages",
    "paused": "Whether deliveries are paused",
    "payload": "The message content, which is delivered unchanged: any JSON",
    "prefix": "Only names that start with this prefix",
    "priority": "The delivery priority",
    "queue": "The name of the queue",
    "queue.group": "The message group",
    "queue.key": "A name that is delivered together with the value",
    "receipt": "The receipt of the delivery. The request has no effect on a later delivery",
    "remove": "The member to remove",
    "since": "The position from which to resume",
    "state": "The state of the messages",
    "tag": "The tag of the values to remove",
    "tags": "Tags for removing several values together",
    "token": "The fencing token of a hold",
    "ttl": "The time to live, in seconds",
    "val": "The value: any JSON",
    "value": "The value: any JSON",
    "visibility": "Seconds for which a delivered message is hidden from other consumers",
    "wait": "Seconds to wait if the request cannot complete immediately",
}


class Schemas:
    """The named schemas of the given structs and of all structs nested in them."""

    def __init__(self, bodies: Iterable[type[Struct]], answers: Iterable[type[Struct]]) -> None:
        requests, responses = _with_nested(bodies), _with_nested(answers)
        assert not requests & responses, "a struct cannot be part of both a request and a response"
        kinds = sorted(requests | responses, key=name_of)
        refs, found = msgspec.json.schema_components(kinds, ref_template="{name}")
        names = {ref["$ref"]: name_of(kind) for ref, kind in zip(refs, kinds, strict=True)}
        assert len(set(names.values())) == len(names) == len(found), "two structs have one name"
        self.components: dict[str, Schema] = {}
        for kind, ref in zip(kinds, refs, strict=True):
            schema = _normalized(found[ref["$ref"]], names)
            schema["title"] = name_of(kind)
            complete = _request_schema if kind in requests else _response_schema
            self.components[name_of(kind)] = complete(kind, schema)

    def parameters(self, kind: type[Struct]) -> dict[str, Schema]:
        """Returns the schemas of the struct's fields as query parameters, without null values and aliases."""
        schema = self.components[name_of(kind)]
        hidden = aliases_in(kind)
        return {name: _without_null(each) for name, each in schema["properties"].items() if name not in hidden}


def name_of(kind: type[Struct]) -> str:
    """Returns the struct's OpenAPI schema name, such as `LockAcquireBody`. Generated clients use these names."""
    service = _service(kind)
    family = "" if service == "api" else service.capitalize()
    return kind.__name__ if kind.__name__.startswith(family) else f"{family}{kind.__name__}"


def _service(kind: type[Struct]) -> str:
    """Returns the name of the service that defines the struct, or `node` for an operation that every node has."""
    package = kind.__module__.removeprefix("mufakat_server.services.").removeprefix("base.").partition(".")[0]
    return "node" if package == "operations" else package


def ref_to(kind: type[Struct]) -> Schema:
    return {"$ref": REF.format(name=name_of(kind))}


def plain(text: str) -> str:
    """Converts a docstring to one paragraph."""
    return " ".join(text.split())


def _with_nested(kinds: Iterable[type[Struct]]) -> set[type[Struct]]:
    """Returns the given structs and all structs nested in them."""
    todo, found = [*kinds], set()
    while todo:
        kind = todo.pop()
        if kind not in found:
            found.add(kind)
            shown = type_info(kind)
            assert isinstance(shown, StructType), kind
            parts = (part for field in shown.fields for part in alternatives(field.type))
            todo += [part.cls for part in parts if isinstance(part, StructType)]
    return found


def _normalized(schema: Any, names: Mapping[str, str]) -> Any:
    """Returns a copy of a msgspec schema with our names in references, and with explicit types and formats."""
    if isinstance(schema, list):
        return [_normalized(each, names) for each in schema]
    if not isinstance(schema, dict):
        return schema
    copy = {name: _normalized(value, names) for name, value in schema.items()}
    if isinstance(copy.get("$ref"), str):
        copy["$ref"] = REF.format(name=names[copy["$ref"]])
    if isinstance(copy.get("description"), str):
        copy["description"] = plain(copy["description"])
    if copy.get("type") == "integer":
        copy["format"] = _INTEGER_FORMAT
    if isinstance(copy.get("enum"), list):
        copy["type"] = "string"
    if "default" in copy and copy["default"] is None:
        # Drop a null default. It only means "omitted", but code generators would treat the field as always present.
        del copy["default"]
    for each in copy.get("anyOf", ()):
        # For a field of type `X | None`, msgspec puts the description on `X`. Move it to the field.
        if "description" in each:
            copy.setdefault("description", each.pop("description"))
    return copy


def _request_schema(kind: type[Struct], schema: Schema) -> Schema:
    """Returns the schema of a request body, including the rules that handlers check themselves."""
    properties, aliases = schema["properties"], aliases_in(kind)
    for field in msgspec.structs.fields(kind):
        name = field.encode_name
        shown = properties[name]
        if name in aliases:
            shown |= {"description": f"The same as `{aliases[name]}`.", "x-same-as": aliases[name]}
        elif is_ignored(kind, field):
            shown |= {"description": "Accepted but ignored.", "x-ignored": True}
        else:
            shown["description"] = _description(_service(kind), name, shown.get("description", ""))
        if _service(kind) == "cache" and name in _CACHE_KEY_FIELDS:
            _allow_escaped_names(shown)
    if not schema["required"]:
        del schema["required"]
    rules = list(_rules(kind, properties))
    return {**schema, "allOf": rules} if len(rules) > 1 else {**schema, **(rules[0] if rules else {})}


def _allow_escaped_names(field: Schema) -> None:
    """Lets a field accept escaped names, too. The field holds a key, an optional key, or a list or map of keys."""
    key = field.get("items") or field.get("propertyNames") or field.get("anyOf", [field])[0]
    # Before version 0.22, msgspec does not describe the keys of a map, so the schema already allows any name.
    if "additionalProperties" not in key:
        key["pattern"] += f"|{_ESCAPED_NAME}"


def _description(service: str, name: str, special: str) -> str:
    """Returns the description of a request field. `special` is the struct's own description of the field."""
    text = "; ".join(filter(None, (_FIELD_DOCS.get(f"{service}.{name}") or _FIELD_DOCS.get(name), special)))
    return f"{text[:1].upper()}{text[1:]}." if text else ""


def _rules(kind: type[Struct], properties: Mapping[str, Schema]) -> Iterator[Schema]:
    """Yields the rules for fields that exclude or need each other, or of which exactly one is required."""
    fields = {field.encode_name: field for field in msgspec.structs.fields(kind)}
    for choice in choices_in(kind):
        given = [_given(properties, name) for name in choice]
        yield {"not": {"allOf": given}} if may_be_left_out(fields[choice[0]]) else {"oneOf": given}
    for both in getattr(kind, "NOT_BOTH", ()):
        yield {"not": {"allOf": [_given(properties, name) for name in both]}}
    for name, needed in getattr(kind, "NEEDS", ()):
        yield {"not": {"allOf": [_given(properties, name), {"not": _given(properties, needed)}]}}


def _given(properties: Mapping[str, Schema], name: str) -> Schema:
    """Returns a schema for "the field is set". Null, false and "" mean unset, unless any JSON is allowed."""
    schema = properties[name]
    if schema.get("type") == "boolean":
        return {"required": [name], "properties": {name: {"const": True}}}
    if schema.get("default") == "":
        return {"required": [name], "properties": {name: {"minLength": 1}}}
    if "anyOf" in schema:
        return {"required": [name], "properties": {name: {"not": {"type": "null"}}}}
    return {"required": [name]}


def _response_schema(kind: type[Struct], schema: Schema) -> Schema:
    """Returns the schema of a response. Every field is required, except for fields whose default is UNSET."""
    schema["required"] = []
    for field in msgspec.structs.fields(kind):
        shown = schema["properties"][field.encode_name]
        if text := _RESPONSE_FIELD_DOCS.get(f"{_service(kind)}.{field.encode_name}"):
            shown["description"] = text
        if field.default is UNSET:
            continue
        schema["required"].append(field.encode_name)
        default = shown.pop("default", NODEFAULT)
        if isinstance(default, bool):
            # Make the flag (`ok`, `hit`) a constant, so that clients can tell the response types apart.
            shown["const"] = default
    return schema


def _without_null(schema: Schema) -> Schema:
    left = [each for each in schema.get("anyOf", ()) if each != {"type": "null"}]
    if len(left) != 1:
        return dict(schema)
    kept = {name: value for name, value in schema.items() if name not in ("anyOf", "default")}
    return {**left[0], **kept}


# Struct introspection


def alternatives(shown: Type) -> Iterator[Type]:
    """Yields the leaf types of a type, by unwrapping annotations, unions, collections and dict values."""
    if isinstance(shown, Metadata):
        yield from alternatives(shown.type)
    elif isinstance(shown, UnionType):
        for one in shown.types:
            yield from alternatives(one)
    elif isinstance(shown, CollectionType):
        yield from alternatives(shown.item_type)
    elif isinstance(shown, DictType):
        yield from alternatives(shown.value_type)
    else:
        yield shown


def aliases_in(kind: type[Struct]) -> dict[str, str]:
    """Maps each alias field of the struct to the field that it is an alias of."""
    return {ALIASES[word]: word for word in ALIASES if has_alias(kind, word)}


def choices_in(kind: type[Struct]) -> tuple[tuple[str, ...], ...]:
    """Returns the sets of fields that exclude each other: each field with its alias, and `kind.ONE_OF`."""
    return (*((word, alias) for alias, word in aliases_in(kind).items()), *getattr(kind, "ONE_OF", ()))


def is_ignored(kind: type[Struct], field: Any) -> bool:
    """Returns True for a field that the server ignores: it is optional, takes any JSON and excludes no other."""
    is_anything = field.type is Raw and not field.required
    return is_anything and not any(field.encode_name in choice for choice in choices_in(kind))


def may_be_left_out(field: Any) -> bool:
    """Returns whether a request may omit both the field and its alias."""
    shown = type_info(field.type)
    return isinstance(shown, Metadata) and bool((shown.extra or {}).get("optional"))
