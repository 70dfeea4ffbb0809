"""The AWS query protocol, which SDKs used before 2023. Requests are form-encoded, and responses are XML.

    Action=SendMessage&MessageBody=hello&MessageAttribute.1.Name=size&MessageAttribute.1.Value.DataType=Number...

Parameter names are derived from the structs in `services.protocols.sqs.shapes`. Lists and maps become numbered items:

    list of structs   named after the struct type           SendMessageBatchRequestEntry.1.Id
    other list        named after the field, without "s"    AttributeName.1
    map               named after the field, without "s"    Attribute.1.Name, Attribute.1.Value
"""

from base64 import b64encode
from binascii import a2b_qp
from collections.abc import Iterator
from functools import cache, cached_property
from typing import Any, NamedTuple

import msgspec
from msgspec import inspect

from mufakat_server.common.net.parse_errors import describe_decode_error

from .errors import SqsError, from_decode_error
from .shapes import Shape
from .texts import as_xml

#: Maximum number of parameters. It is enough for ten messages with ten attributes each.
PARAMETERS_MAX = 1_000
#: Maximum nesting depth. A parameter name with more dots than this matches no field.
LEVELS_MAX = 16

_NAMESPACE = "http://queue.amazonaws.com/doc/2012-11-05/"

#: Parameters nested by the parts of their names: `A.1.B=x` is `{"A": {"1": {"B": "x"}}}`.
Tree = dict[str, Any]


class QueryRequest:
    """A request in the query protocol. If the body has no QueueUrl, the path identifies the queue."""

    content_type = "text/xml"

    def __init__(self, path: str, body: bytes) -> None:
        self._path = path
        self._body = body

    @cached_property
    def _parameters(self) -> Tree:
        return _tree(self._body)

    @property
    def operation(self) -> str:
        """The `Action` parameter, or an empty string if it is missing. Raises `SqsError` for an invalid form."""
        action = self._parameters.get("Action", "")
        return action if isinstance(action, str) else ""

    def read[AnyShape: Shape](self, kind: type[AnyShape]) -> AnyShape:
        """Decodes the parameters. Raises `SqsError` if a parameter is missing or invalid."""
        asked = {"QueueUrl": self._path, **self._parameters} if self._path != "/" else self._parameters
        try:
            return msgspec.convert(_read(inspect.type_info(kind), asked), kind, strict=False)
        except msgspec.ValidationError as error:
            raise from_decode_error(
                error, describe_decode_error(error, kind, noun="parameter", whole="request")
            ) from error

    def answer(self, result: Shape | None, request_id: str) -> bytes:
        name = self.operation
        content = "" if result is None else _element(f"{name}Result", "".join(_members_as_xml(result)))
        metadata = _element("ResponseMetadata", _element("RequestId", request_id))
        return _document(f"{name}Response", content + metadata)

    @staticmethod
    def refuse(error: SqsError, request_id: str) -> bytes:
        fault = _element("Type", error.fault)
        what = _element("Code", error.query_code) + _element("Message", as_xml(error.query_message)) + "<Detail/>"
        return _document("ErrorResponse", _element("Error", fault + what) + _element("RequestId", request_id))


def _tree(body: bytes) -> Tree:
    parameters = body.split(b"&", PARAMETERS_MAX)
    if len(parameters) > PARAMETERS_MAX:
        raise SqsError("MalformedInput", f"The request has over {PARAMETERS_MAX} parameters; send less at a time.")
    tree: Tree = {}
    try:
        for parameter in filter(None, parameters):
            name, _, value = map(_unescaped, parameter.partition(b"="))
            _put(tree, name, value)
    except UnicodeDecodeError as error:
        raise SqsError("MalformedInput", "The body is not valid UTF-8; use UTF-8 before %-escaping it.") from error
    return tree


def _unescaped(text: bytes) -> str:
    """Decodes %-escapes with the quoted-printable decoder, which is fast because it is written in C.

    Quoted-printable writes `=20` for `%20`, so each `%` is replaced by `=`. The decoder does not report invalid
    escapes. A valid escape turns three bytes into one, so this function checks the length of the result. A `%` before
    a line break is invalid but would pass that check, because the decoder drops both. It is rejected separately.
    """
    if b"%" in text or b"+" in text:
        plain = a2b_qp(text.replace(b"+", b" ").replace(b"=", b"=3D").replace(b"%", b"="))
        if len(plain) + 2 * text.count(b"%") != len(text) or b"%\n" in text or b"%\r" in text:
            raise SqsError("MalformedInput", "A % in the body must begin an escape; send a literal % as %25.")
        text = plain
    return text.decode()


def _put(tree: Tree, name: str, value: str) -> None:
    *above, last = name.split(".", LEVELS_MAX)
    for part in above:
        tree = tree.setdefault(part, {})
        if isinstance(tree, str):
            break
    if isinstance(tree, str) or last in tree:
        raise SqsError("MalformedInput", f"The parameter `{name[:60]}` is given twice; give it once.")
    tree[last] = value


class Member(NamedTuple):
    field: str
    #: The name in JSON, which msgspec uses.
    name: str
    #: The name in the query protocol.
    query: str
    kind: inspect.Type
    #: For a map, the word that marks an item's key: `Name` as in `Attribute.1.Name`, or `Key` as in `Tag.1.Key`.
    key: str


@cache
def members_of(kind: type[Shape]) -> tuple[Member, ...]:
    """Returns the fields of a struct with their names in both protocols."""
    shown = inspect.type_info(kind)
    assert isinstance(shown, inspect.StructType)
    return tuple(_member(each) for each in shown.fields)


def _member(field: inspect.Field) -> Member:
    kind, query = field.type, field.encode_name
    if isinstance(kind, inspect.UnionType):
        (kind,) = (each for each in kind.types if not isinstance(each, inspect.NoneType))
    extra: dict[str, str] = {}
    if isinstance(kind, inspect.Metadata):
        extra = kind.extra or {}
        kind = kind.type
    if isinstance(kind, inspect.ListType) and isinstance(kind.item_type, inspect.StructType):
        query = kind.item_type.cls.__name__
    elif isinstance(kind, inspect.ListType | inspect.DictType):
        query = query[0].upper() + query[1:].removesuffix("s")
    return Member(field.name, field.encode_name, extra.get("query", query), kind, extra.get("key", "Name"))


def _read(kind: inspect.Type, node: Any, key: str = "") -> Any:
    """Converts parameters to the structure of the JSON protocol. Leaves almost all validation to msgspec."""
    if isinstance(kind, inspect.ListType):
        return [_read(kind.item_type, each) for each in _items(node)]
    if isinstance(node, str):
        return node
    if isinstance(kind, inspect.StructType):
        members = members_of(kind.cls)
        found = {each.name: _read(each.kind, node[each.query], each.key) for each in members if each.query in node}
        # Default to an empty list, because a request with an empty batch has no parameter for `Entries`.
        return {"Entries": [], **found} if "Entries" in kind.cls.__struct_encode_fields__ else found
    if isinstance(kind, inspect.DictType):
        return _read_map(kind.value_type, _items(node), key)
    return node


def _read_map(kind: inspect.Type, items: list[Any], key: str) -> dict[str, Any]:
    """Converts the items of a map. Raises `SqsError` for a missing or duplicate key, which msgspec cannot detect."""
    found: dict[str, Any] = {}
    for item in items:
        name = item.get(key) if isinstance(item, dict) else None
        if not isinstance(name, str):
            raise SqsError("MissingParameter", f"An attribute or a tag must have a {key}; add it.")
        if name in found:
            raise SqsError("InvalidParameterValue", f"The {key} `{name[:60]}` is given twice; give it once.")
        found[name] = _read(kind, item.get("Value", ""))
    return found


def _items(node: Any) -> list[Any]:
    """Returns the items of a list or a map, in order. A single item may omit its number: `AttributeName=All`."""
    if isinstance(node, dict) and "member" in node:
        node = node["member"]
    if isinstance(node, str) or not all(map(str.isdecimal, node)):
        return [node]
    return [node[number] for number in sorted(node, key=lambda number: (len(number), number))]


def _members_as_xml(shape: Shape) -> Iterator[str]:
    for each in members_of(type(shape)):
        value = getattr(shape, each.field)
        if isinstance(value, list):
            yield from (_element(each.query, _as_xml(item)) for item in value)
        elif isinstance(value, dict):
            for name, item in value.items():
                yield _element(each.query, _element(each.key, as_xml(name)) + _element("Value", _as_xml(item)))
        elif value is not None:
            yield _element(each.query, _as_xml(value))


def _as_xml(value: Any) -> str:
    if isinstance(value, Shape):
        return "".join(_members_as_xml(value))
    if isinstance(value, bytes):
        return b64encode(value).decode()
    if isinstance(value, bool):
        return "true" if value else "false"
    return as_xml(str(value))


def _element(name: str, content: str) -> str:
    return f"<{name}>{content}</{name}>"


def _document(name: str, content: str) -> bytes:
    return f'<?xml version="1.0"?><{name} xmlns="{_NAMESPACE}">{content}</{name}>'.encode()
