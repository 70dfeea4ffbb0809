"""The checks of a typed queue: of a payload before it is sent, and of a worker's annotation."""

from collections.abc import Mapping
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin

import msgspec

from .conversion import check_type
from .encoding import encode
from .fields import fields_of
from .forms import as_stored, from_stored
from .parts import DICTS

#: Values of many classes arrive as one of these, so a difference from the sent class proves no mistake.
_PLAIN = frozenset({NoneType, bool, int, float, str, bytes, bytearray, list, tuple, set, frozenset, *DICTS})


class _OfTheQueue:
    def __repr__(self) -> str:
        return "<the queue's type>"


#: The default of `type` in a call that receives messages.
OF_THE_QUEUE: Any = _OfTheQueue()


def received_type(asked: Any, of_queue: Any) -> Any:
    """Returns the type to which a call converts its payloads. Raises `TypeError` if it contradicts the queue's."""
    if asked is OF_THE_QUEUE:
        return of_queue
    if of_queue is not Any and asked != of_queue:
        raise TypeError(
            f"`type` is {_name_of(asked)}, but the queue carries {_name_of(of_queue)}. Omit `type`, or get the queue "
            "without a type."
        )
    check_type(asked)
    return asked


def stored_payload(payload: Any, kind: Any, queue: str) -> Any:
    """Like `as_stored`, but raises `TypeError` unless the payload has this type, and a receiver would accept it."""
    if kind is Any:
        return as_stored(payload)
    data = encode(as_stored(payload))
    try:
        restored = from_stored(msgspec.json.decode(data), kind)
        # A class such as `str` or `dict` would also accept a date or a dataclass.
        is_other = kind in (str, int, dict, list) and not isinstance(payload, kind)
        if is_other or not _has_classes_of(restored, payload):
            raise TypeError("only its JSON form matches")
    except Exception as error:
        # A `__post_init__` or a validator may raise any error.
        raise TypeError(
            f"The queue {queue!r} carries {_name_of(kind)}, and this {type(payload).__name__} is not one: "
            f"{str(error).rstrip('.')}. Correct the payload, or the queue's `type`."
        ) from error
    # The checked bytes are sent, even if the program changes the payload of a draft.
    return msgspec.Raw(data)


def _has_classes_of(restored: Any, sent: Any) -> bool:
    """A conversion drops unknown fields and fills in defaults, so it alone would accept an unrelated class."""
    kind: Any = type(restored)
    if kind not in _PLAIN:
        # A program need not write the arguments of a generic pydantic model, although they make a subclass.
        if not isinstance(sent, getattr(kind, "__pydantic_generic_metadata__", {}).get("origin") or kind):
            return False
        for field in fields_of(kind) or ():
            if not _has_classes_of(getattr(restored, field.name, None), getattr(sent, field.name, None)):
                return False
    if kind in (list, tuple) and isinstance(sent, list | tuple):
        return all(map(_has_classes_of, restored, sent, strict=False))
    if kind in DICTS and isinstance(sent, Mapping):
        return all(_has_classes_of(value, sent[key]) for key, value in restored.items() if key in sent)
    return True


def check_accepts(annotation: Any, kind: Any, subject: str) -> None:
    """Raises `TypeError` if some payload of this type contradicts the annotation. A doubtful case passes."""
    if not _accepts(annotation, kind):
        raise TypeError(
            f"{subject} is {_name_of(annotation)}, but its queue carries {_name_of(kind)}, and a worker can get any "
            "of its messages. Annotate the queue's type, or use another queue."
        )


def _accepts(annotation: Any, kind: Any) -> bool:
    return bool(annotation == kind) or all(
        any(_is_within(member, wider) for wider in _members_of(annotation)) for member in _members_of(kind)
    )


def _members_of(kind: Any) -> list[Any]:
    """Returns the alternatives of a type, without aliases and metadata. A `Literal` counts as its classes."""
    origin = get_origin(kind)
    if origin is Annotated:
        return _members_of(get_args(kind)[0])
    if origin in (Union, UnionType):
        return [member for each in get_args(kind) for member in _members_of(each)]
    if origin is Literal:
        return [*map(type, get_args(kind))]
    # These are the attributes of a `NewType` and of a `type` statement.
    for name in ("__supertype__", "__value__"):
        if origin is None and hasattr(kind, name):
            return _members_of(getattr(kind, name))
    return [NoneType if kind is None else kind]


def _is_within(member: Any, wider: Any) -> bool:
    ours, theirs = get_origin(member) or member, get_origin(wider) or wider
    if Any in (ours, theirs) or (ours, theirs) == (int, float):
        return True
    try:
        if (keys := getattr(theirs, "__required_keys__", None)) is not None:
            return issubclass(ours, dict) and bool(keys <= getattr(ours, "__required_keys__", keys))
        if not issubclass(ours, theirs):
            return False
    except TypeError:
        # A protocol or a type variable does not support this check.
        return True
    parts, wider_parts = get_args(member), get_args(wider)
    return len(parts) != len(wider_parts) or all(map(_accepts, wider_parts, parts, strict=False))


def _name_of(kind: Any) -> str:
    return kind.__name__ if isinstance(kind, type) else repr(kind)
