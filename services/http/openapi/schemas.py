"""JSON schemas of what goes over the wire: what msgspec says of a struct, and what it cannot say.

The rule of the file: a schema is true. What a node refuses by hand is said here as well (`choices_in`, `NOT_BOTH`); a
field of an answer that is always sent is required; and an answer may have further fields, for later nodes do.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import msgspec
from msgspec import NODEFAULT, UNSET, Raw, Struct
from msgspec.inspect import CollectionType, DictType, Metadata, StructType, Type, UnionType, type_info

from mufakat_server.common.names import ALIASES, are_one

Schema = dict[str, Any]

REF = "#/components/schemas/{name}"
#: What a client does with a number decides about its size: without this, generated code often takes 32 bits.
_INTEGER_FORMAT = "int64"
#: Links of a docstring lead to pages of the docs, which a node does not serve.
_LINK = re.compile(r"\[([^]]+)\]\([^)]+\)")

#: What the fields of requests mean, in the words of docs/glossary.md, by a field or by a service and its field. A
#: struct says only what is special about one of its own.
_WORDS = {
    "add": "A server that is to become a member",
    "address": "Where clients reach the server, as `host:port`",
    "after": "The last name of the page before",
    "by": "What is added; it may be below 0",
    "cache.key": "What the value is stored under",
    "client_id": "Who holds the lock, or wants to",
    "dead_ttl": "Seconds after which a dead letter is dropped; 0: never",
    "delay": "Seconds before the message can be delivered",
    "format": "The form of the answer; else the `Accept` header decides",
    "group": "`lock`, `queue` or `cache`",
    "id": "The id of the server",
    "if_version": "Only if the value has this version",
    "keys": "What the values are stored under",
    "lease": "The lease to fill the key",
    "lease_ttl": "Seconds for which the lease to fill the key is held",
    "limit": "How much one answer has at most",
    "limits": "What is changed",
    "lock.key": "What is locked",
    "max": "How many messages at most",
    "max_bytes": "Bytes that the queue may hold",
    "max_dead": "Dead letters that are kept",
    "max_dead_bytes": "Bytes of dead letters that are kept",
    "max_deliveries": "Deliveries after which a message becomes a dead letter; 0: never",
    "max_messages": "Messages that the queue may hold",
    "message_ttl": "Seconds that a message lives where it says nothing itself; 0: for ever",
    "mode": "How the lock is held",
    "msg_id": "The id of the message",
    "msg_ids": "The ids of the messages",
    "paused": "Whether deliveries are held up",
    "payload": "What is delivered, as it is: any JSON",
    "prefix": "How the names begin",
    "priority": "What goes before what",
    "queue": "The name of the queue",
    "queue.key": "A name that is delivered beside the value",
    "receipt": "Only this very delivery",
    "remove": "A member that is to go",
    "since": "Where to go on",
    "state": "Where the messages are",
    "tag": "The name on the values that are removed",
    "tags": "Names by which the value can be removed with others",
    "token": "The fencing token of a hold",
    "ttl": "Seconds until it ends by itself",
    "val": "The value: any JSON",
    "value": "The value: any JSON",
    "visibility": "Seconds for which a delivered message is hidden from others",
    "wait": "Seconds to wait, where it cannot be done at once",
}


class Schemas:
    """The schemas of these structs and of all within them, each under a name of its own."""

    def __init__(self, bodies: Iterable[type[Struct]], answers: Iterable[type[Struct]]) -> None:
        asked, told = _within(bodies), _within(answers)
        assert not asked & told, "what is asked and what is told follow different rules"
        kinds = sorted(asked | told, key=name_of)
        refs, found = msgspec.json.schema_components(kinds, ref_template="{name}")
        names = {ref["$ref"]: name_of(kind) for ref, kind in zip(refs, kinds, strict=True)}
        assert len(set(names.values())) == len(names) == len(found), "two structs have one name"
        #: All of them, by name.
        self.components: dict[str, Schema] = {}
        for kind, ref in zip(kinds, refs, strict=True):
            schema = _worded(found[ref["$ref"]], names)
            schema["title"] = name_of(kind)
            self.components[name_of(kind)] = _asked(kind, schema) if kind in asked else _told(kind, schema)

    def parameters(self, kind: type[Struct]) -> dict[str, Schema]:
        """The schemas of the fields of a query, which has neither null nor two words for one thing."""
        schema = self.components[name_of(kind)]
        hidden = aliases_in(kind)
        return {name: _without_null(each) for name, each in schema["properties"].items() if name not in hidden}


def name_of(kind: type[Struct]) -> str:
    """Returns the struct's name in the document, such as `LockAcquireBody`. Generated clients depend on these names."""
    service = _service(kind)
    family = "" if service == "api" else service.capitalize()
    return kind.__name__ if kind.__name__.startswith(family) else f"{family}{kind.__name__}"


def _service(kind: type[Struct]) -> str:
    """Returns the name of the service that defines the struct, or `node` for an operation that every node has."""
    package = kind.__module__.removeprefix("mufakat_server.services.").partition(".")[0]
    return "node" if package == "operations" else package


def ref_to(kind: type[Struct]) -> Schema:
    return {"$ref": REF.format(name=name_of(kind))}


def plain(text: str) -> str:
    """A docstring as one paragraph, without links."""
    return _LINK.sub(r"\1", " ".join(text.split()))


def _within(kinds: Iterable[type[Struct]]) -> set[type[Struct]]:
    """These, and the structs of their fields."""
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


def _worded(schema: Any, names: Mapping[str, str]) -> Any:
    """A copy of msgspec's schema in our names, with what it leaves to the reader."""
    if isinstance(schema, list):
        return [_worded(each, names) for each in schema]
    if not isinstance(schema, dict):
        return schema
    copy = {name: _worded(value, names) for name, value in schema.items()}
    if isinstance(copy.get("$ref"), str):
        copy["$ref"] = REF.format(name=names[copy["$ref"]])
    if isinstance(copy.get("description"), str):
        copy["description"] = plain(copy["description"])
    if copy.get("type") == "integer":
        copy["format"] = _INTEGER_FORMAT
    if isinstance(copy.get("enum"), list):
        copy["type"] = "string"
    if "default" in copy and copy["default"] is None:
        # As if the field was left out. Generated code takes a default for what is always there.
        del copy["default"]
    for each in copy.get("anyOf", ()):
        # What is said of the one thing that a field may be beside null is said of the field.
        if "description" in each:
            copy.setdefault("description", each.pop("description"))
    return copy


def _asked(kind: type[Struct], schema: Schema) -> Schema:
    """The schema of a body, with what is checked by hand."""
    properties, words = schema["properties"], aliases_in(kind)
    for field in msgspec.structs.fields(kind):
        name = field.encode_name
        shown = properties[name]
        if name in words:
            shown |= {"description": f"The same as `{words[name]}`.", "x-same-as": words[name]}
        elif is_ignored(kind, field):
            shown |= {"description": "Means nothing here.", "x-ignored": True}
        else:
            shown["description"] = _description(_service(kind), name, shown.get("description", ""))
    if not schema["required"]:
        del schema["required"]
    rules = list(_rules(kind, properties))
    return {**schema, "allOf": rules} if len(rules) > 1 else {**schema, **(rules[0] if rules else {})}


def _description(service: str, name: str, special: str) -> str:
    """One sentence on the field `name` of a request to a service; `special` is what its struct says of it."""
    text = "; ".join(filter(None, (_WORDS.get(f"{service}.{name}") or _WORDS.get(name), special)))
    return f"{text[:1].upper()}{text[1:]}." if text else ""


def _rules(kind: type[Struct], properties: Mapping[str, Schema]) -> Iterator[Schema]:
    """Which fields exclude each other, and which of them are needed."""
    fields = {field.encode_name: field for field in msgspec.structs.fields(kind)}
    for choice in choices_in(kind):
        given = [_given(properties, name) for name in choice]
        yield {"not": {"allOf": given}} if may_be_left_out(fields[choice[0]]) else {"oneOf": given}
    for both in getattr(kind, "NOT_BOTH", ()):
        yield {"not": {"allOf": [_given(properties, name) for name in both]}}


def _given(properties: Mapping[str, Schema], name: str) -> Schema:
    """That a body has this field. Where not any JSON may stand, null, false and no text are as if it had not."""
    schema = properties[name]
    if schema.get("type") == "boolean":
        return {"required": [name], "properties": {name: {"const": True}}}
    if schema.get("default") == "":
        return {"required": [name], "properties": {name: {"minLength": 1}}}
    if "anyOf" in schema:
        return {"required": [name], "properties": {name: {"not": {"type": "null"}}}}
    return {"required": [name]}


def _told(kind: type[Struct], schema: Schema) -> Schema:
    """The schema of an answer: what has a default is sent all the same, unless that is to leave it out."""
    schema["required"] = []
    for field in msgspec.structs.fields(kind):
        shown = schema["properties"][field.encode_name]
        if field.default is UNSET:
            continue
        schema["required"].append(field.encode_name)
        default = shown.pop("default", NODEFAULT)
        if isinstance(default, bool):
            # It tells one answer from another: `ok`, `hit`.
            shown["const"] = default
    return schema


def _without_null(schema: Schema) -> Schema:
    left = [each for each in schema.get("anyOf", ()) if each != {"type": "null"}]
    if len(left) != 1:
        return dict(schema)
    kept = {name: value for name, value in schema.items() if name not in ("anyOf", "default")}
    return {**left[0], **kept}


# What a struct says of its fields


def alternatives(shown: Type) -> Iterator[Type]:
    """A type, or those that it is made of: of a union, a list, a dict's values."""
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
    """Fields of `kind` that mean the same as another one, and which."""
    return {ALIASES[word]: word for word in ALIASES if are_one(kind, word)}


def choices_in(kind: type[Struct]) -> tuple[tuple[str, ...], ...]:
    """Fields of `kind` of which just one is to be given: two words for one thing, and what the struct itself names in
    `ONE_OF`."""
    return (*((word, alias) for alias, word in aliases_in(kind).items()), *getattr(kind, "ONE_OF", ()))


def is_ignored(kind: type[Struct], field: Any) -> bool:
    """Whether a field is one of the other vocabulary that means nothing here."""
    is_anything = field.type is Raw and not field.required
    return is_anything and not any(field.encode_name in choice for choice in choices_in(kind))


def may_be_left_out(field: Any) -> bool:
    """Whether a field with two words needs neither of them."""
    shown = type_info(field.type)
    return isinstance(shown, Metadata) and bool((shown.extra or {}).get("optional"))
