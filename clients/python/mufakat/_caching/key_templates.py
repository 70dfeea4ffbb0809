"""Builds the cache keys and tags of `Cache.cached` from templates and the arguments of a call.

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
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from string import Formatter
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

from msgspec import Struct

from .cached_call import SourceKey, digest

#: A generated key that is longer than this is replaced by its hash, to stay within the cluster's key length limit.
GENERATED_CHARACTERS_MAX = 200
#: The cluster's limits for the tags of a value: their number, and by default the size of each.
TAGS_MAX = 16
TAG_BYTES_MAX = 256

#: Finds the memory address in the default text of an object. A later object may get the same address.
_find_address = re.compile(r" at 0x[0-9a-fA-F]{4,}[>;,)]").search
_find_control = re.compile(r"[\x00-\x1f\x7f-\x9f\ufeff\ud800-\udfff]").search

logger: logging.Logger = logging.getLogger("mufakat")


class CallKey(Struct, frozen=True):
    """The cache key of one call, without the prefix, and the tags of its value."""

    name: str
    tags: Sequence[str]
    #: The formatted template, if `name` is a generated key.
    source: SourceKey | None = None


class _Placeholder(NamedTuple):
    #: The argument, possibly with attributes or indexes, such as `user.id`.
    field: str
    #: `r`, `s`, `a` or None, as in `str.format`.
    conversion: str | None
    specification: str

    def value(self, arguments: Mapping[str, Any]) -> Any:
        if self.field in arguments:
            return arguments[self.field]
        return Formatter().get_field(self.field, (), arguments)[0]

    @property
    def argument(self) -> str:
        return re.split(r"[.[]", self.field)[0]

    def text(self, arguments: Mapping[str, Any]) -> str:
        converted = Formatter().convert_field(self.value(arguments), self.conversion)
        return format(converted, self.specification.format_map(arguments))

    def typed_text(self, arguments: Mapping[str, Any]) -> str:
        # The quotes keep a comma in one argument from looking like the start of the next argument.
        return f"{type(self.value(arguments)).__qualname__}:{self.text(arguments)!r}"

    def has_address(self, arguments: Mapping[str, Any]) -> bool:
        return not isinstance(self.value(arguments), str) and _find_address(self.text(arguments)) is not None

    def looks_like_none(self, arguments: Mapping[str, Any]) -> bool:
        """Returns True if the value is the string "None", and the template does not put it in quotes."""
        value = self.value(arguments)
        return isinstance(value, str) and value == "None" and self.conversion in (None, "s")


class KeyTemplate:
    """The `key` and `tags` of one cached function.

    Raises:
        ValueError: the template names an argument that the function does not have.
    """

    def __init__(self, function: Callable[..., Any], template: str, tags: Sequence[str], *, prefix: str) -> None:
        self._template = template
        self._signature = _signature_of(function)
        is_plain = all(each.kind <= each.POSITIONAL_OR_KEYWORD for each in self._signature.parameters.values())
        #: The names of the parameters, if each takes one positional argument.
        self._positions = tuple(self._signature.parameters) if is_plain else None
        self._function_name = _name_of(function)
        outer = getattr(function, "__qualname__", "").rpartition(".")[0].rpartition(".")[2]
        is_method = outer.isidentifier() and next(iter(self._signature.parameters), "") in ("self", "cls")
        #: The class in which a method is defined, or "".
        self._class_name = outer if is_method else ""
        self._placeholders = _placeholders_in(template)
        self._check_placeholders()
        self._tags = tuple(tags)
        self._tag_templates = [*filter(self._is_template, self._tags)]
        literals = tuple(literal for literal, *_ in Formatter().parse(template))
        self._is_generated = bool(self._placeholders) and not prefix and not any(literals)
        #: Concurrent calls with one key share their source key, because any of them may get the next lease.
        self._sources: WeakValueDictionary[str, SourceKey] = WeakValueDictionary()
        self._has_warned = False
        if not self._is_generated and not any(map(str.isalnum, "".join(literals))):
            self._warn_if_shared(prefix, literals)

    def key_of(self, args: tuple[Any, ...], options: Mapping[str, Any]) -> CallKey | None:
        """Returns the key for a call. Returns None if the result must not be cached."""
        if self._positions is not None and len(args) == len(self._positions) and not options:
            # `bind` would take a tenth of a hit's time.
            arguments = dict(zip(self._positions, args, strict=True))
        else:
            bound = self._signature.bind(*args, **options)
            bound.apply_defaults()
            arguments = bound.arguments
        tags = self._filled_tags(arguments) if self._tag_templates else self._tags
        return None if tags is None else self._key_of(arguments, tags)

    def name_of(self, args: tuple[Any, ...], options: Mapping[str, Any]) -> str | None:
        """Returns the name of the key for a call. Needs only the arguments that the template names.

        Raises:
            TypeError: an argument is missing or unknown.
        """
        bound = self._signature.bind_partial(*args, **options)
        bound.apply_defaults()
        method = self._function_name.rpartition(".")[2]
        if args and args[0] is not None and self._class_name:
            classes = (args[0] if isinstance(args[0], type) else type(args[0])).__mro__
            if all(each.__name__ != self._class_name for each in classes):
                raise TypeError(f"`{method}.invalidate` is not bound: pass the object first, or name the arguments.")
        for each in self._placeholders:
            if each.argument not in bound.arguments:
                raise TypeError(f"`{method}.invalidate` needs the argument `{each.argument}`, which `key` names.")
        key = self._key_of(bound.arguments, ())
        return None if key is None else key.name

    def _key_of(self, arguments: Mapping[str, Any], tags: Sequence[str]) -> CallKey | None:
        plain = self._template.format_map(arguments)
        for each in self._placeholders if " at 0x" in plain else ():
            if each.has_address(arguments):
                example = f"{{{each.field}.id}}"
                self._warn(f"{{{each.field}}} is only a memory address. Name an attribute in `key`, like {example}.")
                return None
        if self._is_generated:
            texts = ",".join(each.typed_text(arguments) for each in self._placeholders)
            key = f"{self._function_name}({texts})"
            name = key if len(key) <= GENERATED_CHARACTERS_MAX else f"cached:{digest(key)}"
            return CallKey(name, tags, self._sources.setdefault(name, SourceKey(plain)))
        # Do not cache a call with the string "None" as an argument: its key would equal the key for the value None.
        # Do not give it another key either: code that builds the key from the template could not delete that entry.
        if "None" in plain and any(each.looks_like_none(arguments) for each in self._placeholders):
            return None
        return CallKey(plain, tags)

    def _is_template(self, tag: str) -> bool:
        """Returns True if the tag has placeholders, and each names an argument. Any other tag is plain text."""
        with suppress(ValueError):
            found = _placeholders_in(tag)
            return bool(found) and all(each.argument in self._signature.parameters for each in found)
        return False

    def _filled_tags(self, arguments: Mapping[str, Any]) -> Sequence[str] | None:
        """Returns the filled tags and the tags as written, because a program may invalidate either form. Returns
        None if the value cannot have them all."""
        try:
            filled = [tag.format_map(arguments) for tag in self._tag_templates]
        except Exception as error:
            self._warn(f"its `tags` cannot be filled: {error!r}")
            return None
        tags = [*dict.fromkeys((*self._tags, *filled))]
        if len(tags) > TAGS_MAX:
            self._warn(f"it has more than {TAGS_MAX} tags. A tag with placeholders counts twice.")
        elif any(_find_control(tag) or not 0 < len(tag.encode()) <= TAG_BYTES_MAX for tag in filled):
            self._warn(f"a filled tag must have 1 to {TAG_BYTES_MAX} bytes, without control characters.")
        else:
            return tags
        return None

    def _warn(self, why: str) -> None:
        if not self._has_warned:
            self._has_warned = True
            logger.warning("A call of %s is not cached: %s", self._function_name, why)

    def _check_placeholders(self) -> None:
        for each in self._placeholders:
            if each.argument not in self._signature.parameters:
                named = ", ".join(f"{{{name}}}" for name in self._signature.parameters) or "none"
                raise ValueError(
                    f"`key` names {{{each.field}}}, but the function has no such argument; available: {named}."
                )

    def _warn_if_shared(self, prefix: str, literals: tuple[str, ...]) -> None:
        first = _without_words.setdefault((prefix, literals), self)
        if first._function_name != self._function_name:
            logger.warning(
                "%s and %s share their cached values, because both use the key %r. Add a word to each `key`: "
                "different words to separate the values, or the same word to share them.",
                first._function_name,
                self._function_name,
                prefix + self._template,
            )


#: Templates without a word, like "{a}:{b}", easily collide. Maps (prefix, literal text) to the first such template.
_without_words: WeakValueDictionary[tuple[str, tuple[str, ...]], KeyTemplate] = WeakValueDictionary()


def _placeholders_in(template: str) -> list[_Placeholder]:
    return [
        _Placeholder(field, conversion, specification or "")
        for _, field, specification, conversion in Formatter().parse(template)
        if field is not None
    ]


def _signature_of(function: Callable[..., Any]) -> inspect.Signature:
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        # By default, an annotation with a name that only type checkers import would raise an error.
        return inspect.signature(function, annotation_format=Format.FORWARDREF)
    return inspect.signature(function)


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
        name += digest(repr((code.co_code, code.co_names, code.co_consts, defaults)))[:16]
    return name
