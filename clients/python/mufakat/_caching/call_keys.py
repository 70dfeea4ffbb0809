"""Chooses the cache key and the tags of each call of a cached function. Two different calls never get one key.

    call                       key          the value is invalidated through
    ordinary, with a template  as written   that key
    any other with a template  generated    the *key tag* of the key as written, which the cluster invalidates
                                            when that key changes
    without a template         generated    a tag, which is the key without its version

A generated key is `name:arguments:version`. The last two are digests. The *version* identifies the function's code,
because two functions can have one name. No tag contains it, so an invalidation also reaches the values of a process
that runs other code.

Another decorator may change the arguments or the defaults that the signature shows. The version of a decorated
function therefore also says which arguments the call has passed, and how.

A function with a template may capture objects that no other process can compare. Its keys are then private to the
process (`claims`).

Equal values can have different texts, such as a set in two processes. A call with such a value also has a tag that
identifies its arguments, so that the function's `invalidate` finds it.

A template without any text or prefix, such as "{id}", is never used as written.
"""

import logging
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from types import CodeType
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

from msgspec import Struct

from .._working.annotations import signature_of
from .cached_call import SourceKey
from .claims import claim
from .functions import (
    attributes_of_wrappers,
    captured_by,
    hidden_by_wrappers,
    is_decorated,
    layers_of,
    name_of,
    positional_names_of,
    resolved,
    unbound,
)
from .identities import Unidentified, digest, identity_of
from .key_templates import KeyTemplate, fields_in, value_at

#: A generated key shows this many characters of the function's name, and this many digits of its version.
NAME_CHARACTERS_MAX = 80
VERSION_DIGITS = 16
#: The cluster's limits: the number of tags of a value, and by default the size of a tag.
TAGS_MAX = 16
TAG_BYTES_MAX = 256

_find_control = re.compile(r"[\x00-\x1f\x7f-\x9f\ufeff\ud800-\udfff]").search

logger: logging.Logger = logging.getLogger("mufakat")


class CallKey(Struct, frozen=True):
    """The cache key of one call, without the prefix, and the tags of its value."""

    name: str
    tags: Sequence[str]
    #: The filled template, if `name` is a generated key.
    source: SourceKey | None = None


class Invalidation(NamedTuple):
    """The keys to delete, without the prefix, and the tags to invalidate."""

    keys: Sequence[str] = ()
    tags: Sequence[str] = ()


class _Uncached(Exception):
    """A call cannot use the cache. The message is the reason."""


class CallKeys:
    """The keys of one cached function.

    Raises:
        TypeError: `given` is not callable.
        ValueError: `key` and `ignore` do not match the parameters, or another function has the same template.
    """

    def __init__(
        self, given: Callable[..., Any], key: str | None, ignore: Sequence[str], tags: Sequence[str], *, prefix: str
    ) -> None:
        if isinstance(given, str):
            raise TypeError(f"`cached` takes its template by name. Write key={given!r}.")
        if not callable(given):
            raise TypeError(f"`cached` needs a function, not a {type(given).__name__}. Put it below that decorator.")
        function, self._bound_args, self._bound_options = unbound(given)
        self._prefix = prefix
        self._signature = signature_of(function)
        parameters = self._signature.parameters
        is_plain = all(each.kind <= each.POSITIONAL_OR_KEYWORD for each in parameters.values())
        #: The names of the parameters, if each takes one positional argument.
        self._positions = tuple(parameters) if is_plain and function is given else None
        #: The defaults such as `MISSING = object()`, which only show that an argument was omitted.
        self._markers = {name: each.default for name, each in parameters.items() if type(each.default) is object}
        self._layers = layers_of(function)
        code = [_identity_of_code(each.__code__) for each in self._layers]
        self._name = name_of(function)
        if self._name.endswith("<lambda>"):
            self._name += digest(code[-1])[:VERSION_DIGITS]
        self._shown_name = re.sub(r"[^\w.<>]", "_", self._name[-NAME_CHARACTERS_MAX:], flags=re.ASCII)
        outer = function.__qualname__.rpartition(".")[0].rpartition(".")[2]
        is_method = outer.isidentifier() and next(iter(parameters), "") in ("self", "cls")
        #: The class in which a method is defined, or "".
        self._class_name = outer if is_method else ""

        def annotation_of(name: str) -> Any:
            return resolved(parameters[name].annotation, function) if name in parameters else Any

        self._template = None if key is None else KeyTemplate(key, annotation_of)
        fields = [] if self._template is None else self._template.fields
        named = {each.variable for each in fields}
        captured = hidden_by_wrappers(function) + attributes_of_wrappers(function) + captured_by(self._layers)
        #: The name of each variable. Another decorator may have a variable with the same name.
        self._variables = (*parameters, *(each.name for each in captured))
        # A name means the parameter, or else the innermost variable, because only these are the program's own.
        by_name = {each.name: each for each in captured if each.name not in parameters}
        self._check_names(key, named, ignore)
        self._tags = tuple(tags)
        self._tag_templates = [*filter(self._is_template, self._tags)]
        self._is_decorated = is_decorated(function)
        if self._is_decorated:
            self._check_positions(ignore)
        #: The parameters, or parts of them, that identify a call.
        self._paths = [each for each in parameters if each not in ignore] if key is None else [f.path for f in fields]
        self._needed = [each for each in parameters if each in (self._paths if key is None else named)]
        optional = {name for name, each in parameters.items() if each.default is not each.empty}
        #: The needed parameters whose default another decorator may replace.
        self._uncertain = optional.intersection(self._needed) if self._is_decorated else set()
        self._ignored = frozenset(ignore)
        shown = named.union(field.variable for tag in self._tag_templates for field in fields_in(tag))
        self._shown_captured = [each for name, each in by_name.items() if name in shown]
        covered = {id(each.cell) for name, each in by_name.items() if name in named}
        ignored = {(name, *map(id, each.content)) for name, each in by_name.items() if name in ignore}
        #: The further variables that identify a call.
        self._captured = [
            each
            for each in captured
            # A decorator may have got the ignored object too, as in `@transactional(db)`.
            if id(each.cell) not in covered and (each.name, *map(id, each.content)) not in ignored
        ]
        version = digest(ascii((self._name, code, key, self._paths)))
        self._is_bare = self._may_be_written = False
        if self._template is not None:
            self._claim_template(self._template, prefix + (key or ""), version)
        self._version = digest(ascii((version, [each.name for each in self._captured])))[:VERSION_DIGITS]
        #: Concurrent calls with one key share their source key, because any of them may get the next lease.
        self._sources: WeakValueDictionary[str, SourceKey] = WeakValueDictionary()

    # Definition

    def _check_names(self, key: str | None, named: set[str], ignore: Sequence[str]) -> None:
        parameters, known = self._signature.parameters, self._variables
        for name in sorted(named.difference(known)):
            available = ", ".join(f"{{{each}}}" for each in known) or "none"
            raise ValueError(
                f"`key` names {{{name}}}, but the function has no such argument; available: {available}."
            )
        for name in sorted({*ignore}.difference(known)):
            available = ", ".join(known) or "none"
            raise ValueError(
                f"`ignore` lists `{name}`, but the function has no such argument; available: {available}."
            )
        omitted = [each for each in parameters if each not in named and each not in ignore]
        if key is not None and omitted:
            complete = key + "".join(f":{{{each}.id}}" if each == "self" else f":{{{each}}}" for each in omitted)
            raise ValueError(
                f"The key {key!r} of {self._name} omits {', '.join(f'`{each}`' for each in omitted)}, so different "
                f"calls would share a result. Write key={complete!r}, or ignore={[*ignore, *omitted]!r} if the "
                "result does not depend on that."
            )

    def _check_positions(self, ignore: Sequence[str]) -> None:
        """Refuses to ignore a position at which the caller of a decorated function may pass another argument."""
        positional = [each for each in self._signature.parameters.values() if each.kind <= each.VAR_POSITIONAL]
        names = tuple(each.name for each in positional)
        # No decorator moves the `self` of a method.
        first = 1 if self._class_name else 0
        ignored = [each for each in names[first:] if each in ignore]
        # If all positions are required, a call with added or removed arguments does not fit, and runs uncached.
        may_shift = any(each.default is not each.empty or each.kind is each.VAR_POSITIONAL for each in positional)
        is_renamed = any(
            own[first:] != names[first : len(own)] for own in map(positional_names_of, self._layers[:-1])
        )
        if ignored and (may_shift or is_renamed):
            raise ValueError(
                f"`ignore` lists `{ignored[0]}`, but another decorator of {self._name} may add or remove arguments. "
                "Another argument would then be ignored, and different calls would share a result. Put `cached` "
                f"below that decorator, or make `{ignored[0]}` keyword-only with `*`."
            )

    def _claim_template(self, template: KeyTemplate, key: str, version: str) -> None:
        self._claim = first = claim(self._prefix, template, self._name, version, self._captured)
        if first.function_name != self._name:
            raise ValueError(
                f"{self._name} has the key {key!r}, like {first.function_name}, so each would return the results of "
                "the other. Give it a `key` with other text, or omit `key`."
            )
        self._is_bare = not any(first.literals)
        self._may_be_written = not self._is_bare and not self._captured and first.version == version

    def _is_template(self, tag: str) -> bool:
        """Returns True if the tag has placeholders, and each names a variable. Any other tag is plain text."""
        try:
            names = [each.variable for each in fields_in(tag)]
        except ValueError:
            return False
        unknown = [each for each in names if each not in self._variables]
        for name in filter(str.isidentifier, unknown):
            _warn_unfilled(self._name, tag, name)
        return bool(names) and not unknown

    # Calls

    def key_of(self, args: tuple[Any, ...], options: Mapping[str, Any]) -> CallKey | None:
        """Returns the key for a call. Returns None if the call must not use the cache."""
        try:
            if self._positions is not None and len(args) == len(self._positions) and not options:
                # `bind` would take a tenth of a hit's time.
                variables = dict(zip(self._positions, args, strict=True))
            else:
                variables = self._bind_call(args, options)
            self._add_captured(variables)
            tags = self._filled_tags(variables) if self._tag_templates else self._tags
            if self._template is None:
                call = self._call_name(self._arguments_in(variables) + self._captured_identities())
                return CallKey(f"{call}:{self._version_of(args, options)}", _with_tag(tags, self._prefix + call))
            text = self._template.fill(variables)
            if self._is_written(self._template, variables, text) and not self._omits_uncertain(args, options):
                return CallKey(text, tags)
            arguments = self._arguments_in(variables)
            if not self._template.has_stable_text(variables):
                tags = _with_tag(tags, self._prefix + self._call_name(arguments))
            name = f"{self._call_name(arguments + self._captured_identities())}:{self._version_of(args, options)}"
            source = self._sources.get(name) or self._sources.setdefault(name, SourceKey(self._prefix + text))
            return CallKey(name, _with_tag(tags, source.tag), source)
        except Exception as error:
            # Formatting runs the program's own code.
            _warn(self._name, str(error) if isinstance(error, _Uncached) else f"its key cannot be built: {error!r}")
            return None

    def change_since(self, key: CallKey, args: tuple[Any, ...], options: Mapping[str, Any]) -> str | None:
        """Returns a warning if the call has another key after its run, so that its result must not be stored.

        A hit would not repeat a change by the function. After a change by another task, the result may belong to
        the new arguments.
        """
        if (now := self.key_of(args, options)) is not None and now.name == key.name:
            return None
        return (
            f"A result of {self._name} is not cached, because an argument or a captured variable changed during the "
            "call. Pass a copy, name an attribute in `key`, like {user.id}, or list it in `ignore` if the result "
            "does not depend on it."
        )

    def invalidation_of(self, args: tuple[Any, ...], options: Mapping[str, Any]) -> Invalidation:
        """Returns what removes the value of a call. Needs only the arguments that identify the call.

        Raises:
            TypeError: an argument is missing or unknown.
        """
        variables = self._bind(self._signature.bind_partial, args, options)
        self._check_invalidated((*self._bound_args, *args), variables)
        self._add_captured(variables)
        tags = []
        # A call that cannot be identified has no value under a generated key.
        if self._template is None:
            with suppress(_Uncached):
                call = self._call_name(self._arguments_in(variables) + self._captured_identities())
                tags.append(self._prefix + call)
            return Invalidation(tags=tags)
        text = self._template.fill(variables)
        if self._is_written(self._template, variables, text) and not self._omits_uncertain(args, options):
            return Invalidation([text])
        if not self._template.has_stable_text(variables):
            with suppress(_Uncached):
                tags.append(self._prefix + self._call_name(self._arguments_in(variables)))
        # Another process may use the key as written.
        keys = [text] if not self._is_bare and _is_name(self._prefix + text) else []
        return Invalidation(keys, [*tags, SourceKey(self._prefix + text).tag])

    def _bind_call(self, args: tuple[Any, ...], options: Mapping[str, Any]) -> dict[str, Any]:
        try:
            return self._bind(self._signature.bind, args, options)
        except TypeError as error:
            raise _Uncached(
                f"its arguments do not fit its parameters ({error}). If another decorator adds or removes "
                "arguments, put `cached` below it."
            ) from None

    def _bind(self, bind: Callable[..., Any], args: tuple[Any, ...], options: Mapping[str, Any]) -> dict[str, Any]:
        bound = bind(*self._bound_args, *args, **{**self._bound_options, **options})
        bound.apply_defaults()
        variables: dict[str, Any] = bound.arguments
        return variables

    def _check_invalidated(self, args: tuple[Any, ...], variables: Mapping[str, Any]) -> None:
        method = self._name.rpartition(".")[2]
        if args and args[0] is not None and self._class_name:
            classes = (args[0] if isinstance(args[0], type) else type(args[0])).__mro__
            if all(each.__name__ != self._class_name for each in classes):
                raise TypeError(f"`{method}.invalidate` is not bound: pass the object first, or name the arguments.")
        for name in self._needed:
            if name not in variables:
                raise TypeError(f"`{method}.invalidate` needs the argument `{name}`, which is part of the key.")

    def _add_captured(self, variables: dict[str, Any]) -> None:
        """Adds the captured variables that the template or a tag names."""
        for each in self._shown_captured:
            variables[each.name] = each.cell.cell_contents

    def _is_written(self, template: KeyTemplate, variables: Mapping[str, Any], text: str) -> bool:
        return (
            self._may_be_written
            and template.is_ordinary(variables, text)
            and not (self._claim.rivals and self._claim.is_contested(self._prefix + text))
        )

    def _omits_uncertain(self, args: tuple[Any, ...], options: Mapping[str, Any]) -> bool:
        if not self._uncertain:
            return False
        bound = self._signature.bind_partial(*self._bound_args, *args, **{**self._bound_options, **options})
        return not self._uncertain.issubset(bound.arguments)

    def _version_of(self, args: tuple[Any, ...], options: Mapping[str, Any]) -> str:
        if not self._is_decorated:
            return self._version
        keywords = sorted({*self._bound_options, *options} - self._ignored)
        return digest(ascii((self._version, len(self._bound_args) + len(args), keywords)))[:VERSION_DIGITS]

    def _call_name(self, identities: Sequence[str]) -> str:
        """Returns a generated key without its version."""
        return f"{self._shown_name}:{digest(','.join((self._name, *identities)))}"

    def _arguments_in(self, variables: Mapping[str, Any]) -> list[str]:
        identities = []
        for path in self._paths:
            value = value_at(path, variables)
            is_omitted = path in self._markers and value is self._markers[path]
            identities.append("omitted" if is_omitted else self._identity_of(path, value))
        return identities

    def _captured_identities(self) -> list[str]:
        identities = []
        for position, each in enumerate(self._captured):
            if private := self._template is not None and self._claim.private_identity(position, each):
                _warn_private(self._name, each.name, self._variables)
            identities.append(private or self._identity_of(each.name, each.content))
        return identities

    def _identity_of(self, name: str, value: Any) -> str:
        try:
            return identity_of(value, self._layers)
        except Unidentified as error:
            advice = _advice_on(name, self._variables)
            raise _Uncached(f"`{name}` cannot be identified by its value ({error}). {advice}") from None

    def _filled_tags(self, variables: Mapping[str, Any]) -> Sequence[str]:
        """Returns the filled tags and the tags as written, because a program may invalidate either form."""
        filled = [tag.format_map(variables) for tag in self._tag_templates]
        if not all(map(_is_name, filled)):
            raise _Uncached(f"a filled tag must have 1 to {TAG_BYTES_MAX} bytes, without control characters.")
        return _checked_tags([*dict.fromkeys((*self._tags, *filled))])


_identity_of_code: Callable[[CodeType], str] = lru_cache(1_000)(identity_of)


def _with_tag(tags: Sequence[str], tag: str) -> Sequence[str]:
    return _checked_tags((*tags, tag))


def _checked_tags(tags: Sequence[str]) -> Sequence[str]:
    if len(tags) > TAGS_MAX:
        raise _Uncached(
            f"it has more than {TAGS_MAX} tags. A tag with placeholders counts twice, and a generated key adds "
            "up to two."
        )
    return tags


def _is_name(text: str) -> bool:
    return not _find_control(text) and 0 < len(text.encode()) <= TAG_BYTES_MAX


def _advice_on(name: str, variables: Sequence[str]) -> str:
    if variables.count(name) > 1:
        # Many decorators capture their own `self`. In `key` and `ignore`, that name means the program's.
        return "Another decorator has a variable with this name too, so put `cached` below that decorator."
    return (
        f"Name an attribute in `key`, like {{{name}.id}}, or list it in `ignore` if the result does not depend on it."
    )


@lru_cache(1_000)
def _warn(function_name: str, why: str) -> None:
    """Logs each reason once, even if the function is defined again for each request."""
    logger.warning("A call of %s is not cached: %s", function_name, why)


@lru_cache(1_000)
def _warn_unfilled(function_name: str, tag: str, variable: str) -> None:
    logger.warning("The tag %r is not filled, because %s does not use a variable `%s`.", tag, function_name, variable)


@lru_cache(1_000)
def _warn_private(function_name: str, variable: str, variables: tuple[str, ...]) -> None:
    logger.warning(
        "The results of %s are not shared with other processes, because it or another decorator captures `%s`, which "
        "may differ there. %s",
        function_name,
        variable,
        _advice_on(variable, variables),
    )
