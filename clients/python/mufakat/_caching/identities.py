"""Identifies a value by a SHA-256 digest of its type and contents, if all its types are in a closed list.

A digest is the same in every process and with every hash seed. It never depends on a `str`, `repr`, `hash` or `==` of
the program's own classes, because these may omit a difference.
"""

import sys
from collections.abc import Callable, Iterable
from datetime import date, datetime, time, timedelta, tzinfo
from decimal import Decimal
from enum import Enum
from functools import lru_cache, reduce
from hashlib import sha256
from pathlib import PosixPath, PurePosixPath, PureWindowsPath, WindowsPath
from types import BuiltinFunctionType, CodeType, FunctionType, ModuleType, NoneType
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

from msgspec import Struct

from .._values.encoding import is_model
from .._values.parts import DICTS
from .functions import name_of

#: Maximum number of collections and objects in one argument.
OBJECTS_MAX = 100_000
#: A longer string is hashed once, however often a value contains it.
LITERAL_CHARACTERS_MAX = 1_000

#: Their `ascii` is a literal, which shows the type and the exact value. `repr` depends on Python's Unicode tables.
_LITERALS = frozenset({NoneType, bool, int, float, complex})
#: Their `ascii` is exact too, but can contain commas.
_PRINTED = frozenset(
    {bytearray, Decimal, UUID, date, timedelta, PosixPath, PurePosixPath, PureWindowsPath, WindowsPath}
)

type Identify = Callable[[Any], str]
#: Returns the name of a form, and then the contents of a value in that form.
type Describe = Callable[[Any, Identify], Iterable[Any]]


class Unidentified(ValueError):
    """A value cannot identify a call. The message describes the value, such as "a `Lock`"."""


def digest(text: str) -> str:
    return sha256(text.encode(errors="surrogatepass")).hexdigest()


def exact_parts(value: Any, identify: Identify) -> Iterable[Any]:
    """Describes all that a function can see of a value. This is the closed list of types."""
    # Only the type is inspected, because a proxy runs code for each attribute.
    kind = type(value)
    if kind is list or kind is tuple:
        return kind.__name__, *value
    if kind in DICTS:
        return kind.__name__, *value, *value.values()
    if kind is set or kind is frozenset:
        # The order of a set depends on the hash seed.
        return kind.__name__, *sorted(map(identify, value))
    if kind in _PRINTED or (kind is ZoneInfo and value.key):
        return "printed", ascii(value)
    if kind is datetime or kind is time:
        return "time", ascii(value.replace(tzinfo=None)), value.tzinfo
    if issubclass(kind, tzinfo) and (offset := value.utcoffset(None)) is not None:
        # Each library has its own class for a fixed offset.
        return "offset", kind, offset, value.tzname(None)
    if kind is ModuleType:
        return "module", value.__name__
    if kind is FunctionType or kind is BuiltinFunctionType or issubclass(kind, type):
        return "global", _global_name(value)
    if issubclass(kind, Enum):
        return "member", _global_name(kind), value._name_, value._value_
    if issubclass(kind, tuple) and hasattr(kind, "_fields"):
        return "named tuple", _global_name(kind), getattr(value, "__dict__", None), *tuple.__iter__(value)
    if is_record(kind):
        # This has all attributes and slots, including those that are no fields.
        return "record", _global_name(kind), object.__getstate__(value)
    raise Unidentified(f"a `{kind.__qualname__}`")


@lru_cache(1_000)
def identity_of_code(code: CodeType) -> str:
    """Identifies compiled code, without its file and line numbers."""
    return identity_of(code, _code_parts)


def _code_parts(value: Any, identify: Identify) -> Iterable[Any]:
    if type(value) is CodeType:
        names = value.co_names, value.co_varnames, value.co_freevars
        return "code", value.co_code, value.co_exceptiontable, value.co_consts, names
    return ("printed", ascii(value)) if value is ... or type(value) is slice else exact_parts(value, identify)


def is_listed(kind: type) -> bool:
    """Returns True for the class of a scalar, a container, an enum or a record."""
    others = (str, bytes, datetime, time, list, tuple, set, frozenset, *DICTS)
    return kind in (*_LITERALS, *_PRINTED, *others) or issubclass(kind, Enum) or is_record(kind)


def is_record(kind: type) -> bool:
    """Returns True for a `Struct`, a dataclass or a pydantic model."""
    has_fields = hasattr(kind, "__dataclass_fields__") or is_model(kind)
    # A base class with its own `__new__`, such as `dict`, has contents that are no attributes.
    return issubclass(kind, Struct) or (has_fields and kind.__new__ is object.__new__)


def identity_of(value: Any, describe: Describe = exact_parts, simplify: Callable[[Any], Any] | None = None) -> str:
    """Returns a literal or a digest. Several of these can be joined with commas without ambiguity.

    Args:
        simplify: replaces the value and each of its parts first.

    Raises:
        Unidentified: the value cannot be identified.
    """
    if simplify is None and (type(value) is str or type(value) in _LITERALS):
        return ascii(value)
    try:
        return _Walk(describe, simplify).identity_of(value)
    except RecursionError:
        raise Unidentified("too many levels") from None


class _Walk:
    def __init__(self, describe: Describe, simplify: Callable[[Any], Any] | None) -> None:
        self._describe = describe
        self._simplify = simplify
        #: The ids of the objects that have been entered.
        self._entered: set[int] = set()
        #: The finished objects by their ids. The reference prevents that another object gets the same id.
        self._done: dict[int, tuple[str, Any]] = {}

    def identity_of(self, value: Any) -> str:
        if self._simplify is not None:
            value = self._simplify(value)
        kind, address = type(value), id(value)
        is_text = kind is str or kind is bytes
        if len(value) <= LITERAL_CHARACTERS_MAX if is_text else kind in _LITERALS:
            return ascii(value)
        if address in self._done:
            return self._done[address][0]
        if address in self._entered:
            raise Unidentified(f"a `{kind.__qualname__}` that contains itself")
        if len(self._entered) >= OBJECTS_MAX:
            raise Unidentified(f"more than {OBJECTS_MAX:,} objects")
        self._entered.add(address)
        if is_text:
            identity = "s#" + digest(value) if kind is str else "b#" + sha256(value).hexdigest()
        else:
            identity = "#" + digest(",".join(map(self.identity_of, self._describe(value, self.identity_of))))
        self._done[address] = identity, value
        return identity


def _global_name(definition: Any) -> str:
    """A name identifies only a global definition. A factory creates many with one name and other variables."""
    module = sys.modules.get(definition.__module__)
    found = reduce(lambda outer, part: getattr(outer, part, None), definition.__qualname__.split("."), module)
    if found is not definition:
        if type(definition) is FunctionType and found is not None:
            raise Unidentified(f"`{definition.__qualname__}`, whose decorator may lack `functools.wraps`")
        raise Unidentified(f"`{definition.__qualname__}`, which is not defined at the top level of a module")
    return name_of(definition)
