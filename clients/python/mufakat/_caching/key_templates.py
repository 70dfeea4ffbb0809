"""Builds the cache keys of `Cache.cached` from a template and the arguments of a call.

If the cache has a prefix or the template has literal text ("user:{id}"), the key is formatted exactly as written,
so other code can use it too. A template with only placeholders ("{id}") could collide with that of another function.
In that case the key is *generated* from the function's name and the type and text of each argument.
The value also gets the *key tag* of the key as written. The cluster invalidates that tag when that key changes.
"""

from __future__ import annotations

import inspect
import logging
import re
import sys
from collections.abc import Callable, Mapping
from hashlib import sha256
from pathlib import Path
from string import Formatter
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

from .source_keys import SourceKey

#: A generated key that is longer than this is replaced by its hash, to stay within the cluster's key length limit.
GENERATED_CHARACTERS_MAX = 200

logger: logging.Logger = logging.getLogger("mufakat")


class CallKey(NamedTuple):
    """The cache key of one call, without the prefix."""

    name: str
    #: The formatted template, if `name` is a generated key.
    source: SourceKey | None = None


class _Placeholder(NamedTuple):
    #: The argument, possibly with attributes or indexes, such as `user.id`.
    field: str
    #: `r`, `s`, `a` or None, as in `str.format`.
    conversion: str | None
    specification: str

    def value(self, arguments: Mapping[str, Any]) -> Any:
        return Formatter().get_field(self.field, (), arguments)[0]

    def typed_text(self, arguments: Mapping[str, Any]) -> str:
        value = self.value(arguments)
        text = format(Formatter().convert_field(value, self.conversion), self.specification.format_map(arguments))
        # The quotes keep a comma in one argument from looking like the start of the next argument.
        return f"{type(value).__qualname__}:{text!r}"

    def looks_like_none(self, arguments: Mapping[str, Any]) -> bool:
        """Returns True if the value is the string "None", and the template does not put it in quotes."""
        value = self.value(arguments)
        return isinstance(value, str) and value == "None" and self.conversion in (None, "s")


class KeyTemplate:
    """The `key` of one cached function.

    Raises:
        ValueError: the template names an argument that the function does not have.
    """

    def __init__(self, function: Callable[..., Any], template: str, *, prefix: str) -> None:
        parts = [*Formatter().parse(template)]
        self._template = template
        self._signature = inspect.signature(function)
        self._function_name = _name_of(function)
        self._placeholders = [
            _Placeholder(field, conversion, specification or "")
            for _, field, specification, conversion in parts
            if field is not None
        ]
        self._check_placeholders()
        literals = tuple(literal for literal, *_ in parts)
        self._is_generated = bool(self._placeholders) and not prefix and not any(literals)
        if not self._is_generated and not any(map(str.isalnum, "".join(literals))):
            self._warn_if_shared(prefix, literals)

    def key_of(self, args: tuple[Any, ...], options: Mapping[str, Any]) -> CallKey | None:
        """Returns the key for a call. Returns None if the result must not be cached."""
        bound = self._signature.bind(*args, **options)
        bound.apply_defaults()
        plain = self._template.format_map(bound.arguments)
        if self._is_generated:
            texts = ",".join(each.typed_text(bound.arguments) for each in self._placeholders)
            key = f"{self._function_name}({texts})"
            name = key if len(key) <= GENERATED_CHARACTERS_MAX else f"cached:{_digest(key)}"
            return CallKey(name, SourceKey(plain))
        # Do not cache a call with the string "None" as an argument: its key would equal the key for the value None.
        # Do not give it another key either: code that builds the key from the template could not delete that entry.
        if any(each.looks_like_none(bound.arguments) for each in self._placeholders):
            return None
        return CallKey(plain)

    def _check_placeholders(self) -> None:
        for field, _, _ in self._placeholders:
            if re.split(r"[.[]", field)[0] not in self._signature.parameters:
                named = ", ".join(f"{{{name}}}" for name in self._signature.parameters) or "none"
                raise ValueError(
                    f"`key` names {{{field}}}, but the function has no such argument; available: {named}."
                )

    def _warn_if_shared(self, prefix: str, literals: tuple[str, ...]) -> None:
        first = _without_words.setdefault((prefix, literals), self)
        if first._function_name != self._function_name:
            logger.warning(
                "%s and %s share their cached values, because both use the key %r. Add a word to each `key`: "
                "different words to separate the values, or the same word to share them.",
                first._function_name, self._function_name, prefix + self._template,
            )  # fmt: skip


#: Templates without a word, like "{a}:{b}", easily collide. Maps (prefix, literal text) to the first such template.
_without_words: WeakValueDictionary[tuple[str, tuple[str, ...]], KeyTemplate] = WeakValueDictionary()


def _name_of(function: Callable[..., Any]) -> str:
    """Returns a name for the function. It is the same in all processes, unless the function has no name."""
    if not hasattr(function, "__qualname__"):
        # A `partial` or a callable object has no name. Its `repr` at least differs from that of other objects.
        return repr(function)
    module = function.__module__
    if module in ("__main__", "__mp_main__"):
        # Use the file name, because every script has the same module name.
        module = Path(getattr(sys.modules[module], "__file__", module)).stem
    name = f"{module}.{function.__qualname__}"
    if name.endswith("<lambda>"):
        inner = inspect.unwrap(function)
        code, defaults = inner.__code__, (inner.__defaults__, inner.__kwdefaults__)
        name += _digest(repr((code.co_code, code.co_names, code.co_consts, defaults)))[:16]
    return name


def _digest(text: str) -> str:
    return sha256(text.encode(errors="surrogatepass")).hexdigest()
