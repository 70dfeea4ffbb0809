"""The protocol that SDKs spoke before 2023: parameters as of a form, answered with XML.

    Action=SendMessage&MessageBody=hello&MessageAttribute.1.Name=size&MessageAttribute.1.Value.DataType=Number...

The rule of the file: names follow from `services.sqs.shapes`. A list has no name of its own: each of its items has
the name of its kind, or the list's without the plural. The items of a map have a name and a value.
"""

from base64 import b64encode
from binascii import a2b_qp
from collections.abc import Iterator
from functools import cache, cached_property
from typing import Any, NamedTuple

import msgspec
from msgspec import inspect

from mufakat_server.common.parse_errors import refusal_of
from mufakat_server.services.sqs.errors import SqsError, misread
from mufakat_server.services.sqs.shapes import AnyShape, Shape
from mufakat_server.services.sqs.texts import as_xml

#: Ten messages with ten attributes each have fewer.
PARAMETERS_MAX = 1_000
#: Parts of a parameter's name. What is deeper has a name that nobody looks for.
LEVELS_MAX = 16

_NAMESPACE = "http://queue.amazonaws.com/doc/2012-11-05/"

#: Parameters by the parts of their names: `A.1.B=x` is `{"A": {"1": {"B": "x"}}}`.
Tree = dict[str, Any]


class QueryRequest:
    """A request with this body to this path, which is that of a queue where the body names none."""

    content_type = "text/xml"

    def __init__(self, path: str, body: bytes) -> None:
        self._path = path
        self._body = body

    @cached_property
    def _parameters(self) -> Tree:
        return _tree(self._body)

    @property
    def operation(self) -> str:
        """What is asked for; empty where nothing is.

        Raises:
            SqsError: the body is no form.
        """
        action = self._parameters.get("Action", "")
        return action if isinstance(action, str) else ""

    def read(self, kind: type[AnyShape]) -> AnyShape:
        """What is asked.

        Raises:
            SqsError: it says what is wrong where.
        """
        asked = {"QueueUrl": self._path, **self._parameters} if self._path != "/" else self._parameters
        try:
            return msgspec.convert(_read(inspect.type_info(kind), asked), kind, strict=False)
        except msgspec.ValidationError as error:
            raise misread(error, refusal_of(error, kind, noun="parameter", whole="request")) from error

    def answer(self, result: Shape | None, request_id: str) -> bytes:
        """The body of an answer."""
        name = self.operation
        content = "" if result is None else _element(f"{name}Result", "".join(_members_as_xml(result)))
        metadata = _element("ResponseMetadata", _element("RequestId", request_id))
        return _document(f"{name}Response", content + metadata)

    @staticmethod
    def refuse(error: SqsError, request_id: str) -> bytes:
        """The body of a refusal."""
        whose = _element("Type", error.whose)
        what = _element("Code", error.query_code) + _element("Message", as_xml(error.message)) + "<Detail/>"
        return _document("ErrorResponse", _element("Error", whose + what) + _element("RequestId", request_id))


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
        raise SqsError("MalformedInput", "The body is not valid UTF-8; encode it so before %-escaping it.") from error
    return tree


def _unescaped(text: bytes) -> str:
    """Quoted-printable differs in the sign alone, and is read without a step of Python's for each escape. Each makes
    one byte of three, and what is none is left or, at the end of a line, is dropped with it."""
    if b"%" in text or b"+" in text:
        plain = a2b_qp(text.replace(b"+", b" ").replace(b"=", b"=3D").replace(b"%", b"="))
        if len(plain) + 2 * text.count(b"%") != len(text) or b"%\n" in text or b"%\r" in text:
            raise SqsError("MalformedInput", "A % in the body must begin an escape; the sign itself is sent as %25.")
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
    """One field of a struct."""

    field: str
    #: In JSON, and so in msgspec's eyes.
    name: str
    #: In this protocol.
    query: str
    kind: inspect.Type
    #: Of a map: what the name of an item is called.
    key: str


@cache
def members_of(kind: type[Shape]) -> tuple[Member, ...]:
    """The fields of a struct as both protocols have them."""
    shown = inspect.type_info(kind)
    assert isinstance(shown, inspect.StructType)
    return tuple(_member(each) for each in shown.fields)


def _member(field: inspect.Field) -> Member:
    kind, query = field.type, field.encode_name
    if isinstance(kind, inspect.UnionType):
        (kind,) = (each for each in kind.types if not isinstance(each, inspect.NoneType))
    said: dict[str, str] = {}
    if isinstance(kind, inspect.Metadata):
        said = kind.extra or {}
        kind = kind.type
    if isinstance(kind, inspect.ListType) and isinstance(kind.item_type, inspect.StructType):
        query = kind.item_type.cls.__name__
    elif isinstance(kind, inspect.ListType | inspect.DictType):
        query = query[0].upper() + query[1:].removesuffix("s")
    return Member(field.name, field.encode_name, said.get("query", query), kind, said.get("key", "Name"))


def _read(kind: inspect.Type, node: Any, key: str = "") -> Any:
    """Parameters as JSON would have them. Nearly all that is wrong in them is left for msgspec to say."""
    if isinstance(kind, inspect.ListType):
        return [_read(kind.item_type, each) for each in _items(node)]
    if isinstance(node, str):
        return node
    if isinstance(kind, inspect.StructType):
        members = members_of(kind.cls)
        found = {each.name: _read(each.kind, node[each.query], each.key) for each in members if each.query in node}
        # A batch without entries is sent as nothing.
        return {"Entries": [], **found} if "Entries" in kind.cls.__struct_encode_fields__ else found
    if isinstance(kind, inspect.DictType):
        return _read_map(kind.value_type, _items(node), key)
    return node


def _read_map(kind: inspect.Type, items: list[Any], key: str) -> dict[str, Any]:
    """Raises: SqsError, an item has no name of its own, which msgspec could not say."""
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
    """The items of a list or a map, in their order. A single one may come without a number."""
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
