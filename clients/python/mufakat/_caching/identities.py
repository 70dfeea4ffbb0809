"""Identifies Python values by a SHA-256 digest of their types and contents.

A digest is the same in every process and with every hash seed. It never depends on an object's `str`, `repr`, `hash`
or `==`, because these may omit a difference. An object describes its contents as it does for `copy` and `pickle`.
That description is only hashed. It is never stored or loaded.
"""

import copyreg
import sys
from collections.abc import Collection, Iterable, Iterator, MappingView
from enum import Enum
from functools import cached_property, reduce
from hashlib import sha256
from types import BuiltinFunctionType, CodeType, FunctionType, MappingProxyType, MethodType, ModuleType, NoneType
from typing import Any

from .functions import captured_by, layers_of, name_of

#: Maximum number of collections and objects in the arguments of one call.
OBJECTS_MAX = 100_000
#: A longer string is hashed once, however often a value contains it.
LITERAL_CHARACTERS_MAX = 1_000

#: Their `ascii` is a literal, which shows the type and the exact value. `repr` depends on Python's Unicode tables.
_LITERALS = frozenset({NoneType, bool, int, float, complex, str})
#: The newest protocol of `__reduce_ex__` that returns the contents of an array as bytes.
_PROTOCOL = 4


class Unidentified(ValueError):
    """A value has no contents that another process could compare. An example is a connection."""


def digest(text: str) -> str:
    return sha256(text.encode(errors="surrogatepass")).hexdigest()


def identity_of(value: Any, callers: Iterable[FunctionType] = ()) -> str:
    """Returns a literal or a digest. Several of these can be joined with commas without ambiguity.

    Args:
        callers: functions that are already identified. A recursive function captures itself.

    Raises:
        Unidentified: the value cannot be identified.
    """
    try:
        return ascii(value) if type(value) in _LITERALS else _Walk(callers).identity_of(value)
    except Unidentified:
        raise
    except Exception as error:
        # An object's own methods describe it, and may raise any error.
        raise Unidentified(f"{type(error).__name__}: {error}") from error


def is_value(value: Any) -> bool:
    """Returns True if equal objects are interchangeable, such as strings, records, and global functions."""
    # Only the type is inspected, because a proxy runs code for each attribute.
    kind: Any = type(value)
    if issubclass(kind, FunctionType | BuiltinFunctionType | type):
        return _is_global(value, value.__qualname__)
    if callable(value):
        return False
    if kind.__hash__ is None:
        # A class that defines `==` has no hash by default. Most such classes are records, such as a dataclass.
        return not issubclass(kind, Collection)
    return kind.__hash__ is not object.__hash__ or issubclass(kind, ModuleType)


class _Walk:
    def __init__(self, callers: Iterable[FunctionType]) -> None:
        #: The depth of each object that contains the current one, by its id.
        self._open = {id(each): depth for depth, each in enumerate(callers)}
        #: The finished objects by their ids. The reference prevents that another object gets the same id.
        self._done: dict[int, tuple[str, Any]] = {}

    def identity_of(self, value: Any) -> str:
        kind, address = type(value), id(value)
        is_text = kind is str or kind is bytes
        if len(value) <= LITERAL_CHARACTERS_MAX if is_text else kind in _LITERALS:
            return ascii(value)
        if address in self._done:
            return self._done[address][0]
        if address in self._open:
            if kind is FunctionType or issubclass(kind, type):
                return f"^{self._open[address]}"
            raise Unidentified(f"a {kind.__qualname__} contains itself")
        if len(self._done) >= OBJECTS_MAX:
            raise Unidentified(f"it has more than {OBJECTS_MAX:,} objects")
        self._open[address] = len(self._open)
        if is_text:
            identity = "s#" + digest(value) if kind is str else "b#" + sha256(value).hexdigest()
        else:
            identity = "#" + digest(",".join(map(self.identity_of, self._parts(value))))
        del self._open[address]
        self._done[address] = identity, value
        return identity

    def _parts(self, value: Any) -> Iterable[Any]:
        """Returns the name of a form, and then the contents of the value in that form."""
        kind = type(value)
        if kind is list or kind is tuple:
            return kind.__name__, *value
        if kind is dict or kind is MappingProxyType:
            # The order counts, because a function can see it.
            return kind.__name__, *value, *value.values()
        if issubclass(kind, MappingView):
            return "view", name_of(kind), *value
        if issubclass(kind, set | frozenset):
            # The order of a set depends on the hash seed.
            return "set", kind, value.__getstate__(), *sorted(map(self.identity_of, value))
        if issubclass(kind, Enum):
            return "member", name_of(kind), value._name_, value._value_
        if issubclass(kind, ModuleType):
            return "module", value.__name__
        if kind is MethodType:
            return "method", value.__func__, value.__self__
        if kind is CodeType:
            names = value.co_names, value.co_varnames, value.co_freevars
            return "code", value.co_code, value.co_exceptiontable, value.co_consts, names
        if kind is FunctionType or issubclass(kind, type):
            return _definition(value)
        return _state(value)


def _definition(value: Any) -> Iterable[Any]:
    """Describes a function or a class. If it is not global, its name does not tell it from others."""
    if _is_global(value, value.__qualname__):
        return "global", name_of(value)
    if isinstance(value, type):
        return "class", name_of(value), value.__bases__, [*_members(value)]
    layers = layers_of(value)
    if not layers:
        raise Unidentified(f"{value.__qualname__} is not a function of the program")
    if layers[0] is not value:
        return "cached", layers[0]
    own = [(each.__code__, each.__defaults__, each.__kwdefaults__) for each in layers]
    return "function", name_of(value), own, [each.content for each in captured_by(layers)]


def _members(kind: type) -> Iterator[tuple[str, Any]]:
    """Yields the methods and the data of a class. A method may capture a variable, such as a factory's tenant."""
    for name, member in vars(kind).items():
        if isinstance(member, classmethod | staticmethod):
            yield name, member.__func__
        elif isinstance(member, property | cached_property):
            yield name, member.fget if isinstance(member, property) else member.func
        elif isinstance(member, FunctionType):
            if not name.startswith("__annotate"):
                yield name, member
        # Python and libraries keep their own records under these names.
        elif not name.startswith(("__", "_abc_")) and not hasattr(member, "__get__"):
            yield name, member


def _state(value: Any) -> Iterable[Any]:
    kind = type(value)
    if kind is object:
        raise Unidentified("a plain `object()` has no value")
    if issubclass(kind, Iterator):
        raise Unidentified(f"a {kind.__qualname__} is an iterator, which a hit would not advance")
    # An alias such as `list[int]` shows the attributes of its class, which are no dict.
    attributes = found if isinstance(found := getattr(value, "__dict__", None), dict) else {}
    if attributes.get("_result_cache", ()) is None:
        # To describe itself, a query of Django loads all its rows, and then keeps them.
        raise Unidentified(f"a {kind.__qualname__} would have to run its query")
    reducer = copyreg.dispatch_table.get(kind)
    reduced = value.__reduce_ex__(_PROTOCOL) if reducer is None else reducer(value)
    if isinstance(reduced, str):
        if not _is_global(value, reduced):
            raise Unidentified(f"{reduced} is not a global name")
        return "object", getattr(value, "__module__", None), reduced
    # The fourth and fifth parts iterate over the items of a collection.
    parts = [[*each] if isinstance(each, Iterator) else each for each in reduced]
    # A class may omit attributes from its description.
    return "state", kind, attributes, *parts


def _is_global(value: Any, name: str) -> bool:
    module = sys.modules.get(getattr(value, "__module__", "builtins"))
    return reduce(lambda outer, part: getattr(outer, part, None), name.split("."), module) is value
