"""Chooses the cache key of each call of a cached function. Two different calls never get one key.

A *plain* call has its template as written. Any other call has a *generated key*, with digests of the exact call and
of the function's name and code. `call_tags` lets `invalidate` find such a key.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any
from weakref import WeakValueDictionary

from msgspec import Struct

from .cached_call import CachedCall, SourceKey
from .call_tags import CallTags
from .claims import claim
from .identities import Unidentified, digest, identity_of
from .key_templates import KeyTemplate
from .uncached import Uncached, advice_on, warn, warning_of
from .variables import Variables


class CallKey(Struct, frozen=True):
    """The cache key of one call, with the prefix."""

    name: str
    variables: Mapping[str, Any]
    #: The name and the identity of each value in a generated key.
    identities: Sequence[tuple[str, str]] = ()
    #: The filled template, if `name` is a generated key.
    source: SourceKey | None = None


class CallKeys:
    """The keys of one cached function.

    Raises:
        TypeError: `given` is not callable.
        ValueError: `key` and `ignore` do not match the parameters, or another function has the same template.
    """

    def __init__(
        self, given: Callable[..., Any], key: str | None, ignore: Sequence[str], tags: Sequence[str], *, prefix: str
    ) -> None:
        self._variables = variables = Variables(given, key, ignore)
        self._start = prefix + variables.shown_name
        self._template = template = None if key is None else KeyTemplate(prefix, key, variables.classes_of)
        self.tags = CallTags(variables, template, tags, prefix)
        self._may_be_written = False
        if template is not None and any(template.literals):
            # A factory may give the same code other annotations.
            version = variables.version, template.rules
            self._claim = first = claim(template, variables.function_name, version)
            if first.function_name != variables.function_name:
                raise ValueError(
                    f"{variables.function_name} has the key {f'{prefix}{key}'!r}, like {first.function_name}, so "
                    "each would return the results of the other. Give it a `key` with other text, or omit `key`."
                )
            self._may_be_written = variables.is_all_named and first.version == version
        #: Concurrent calls with one key share their source key, because any of them may get the next lease.
        self._sources: WeakValueDictionary[str, SourceKey] = WeakValueDictionary()

    def key_of(self, args: tuple[Any, ...], options: Mapping[str, Any]) -> CallKey | None:
        """Returns the key for a call. Returns None, with a warning, if the call must not use the cache."""
        template = self._template
        try:
            variables = self._variables.of_call(args, options)
            values = self._variables.values_in(variables)
            if template is not None and self._may_be_written and template.has_plain_types(values):
                name = template.fill(variables)
                if template.is_separated(name) and not (self._claim.rivals and self._claim.is_contested(name)):
                    return CallKey(name, variables)
            named = zip(self._variables.paths, values, strict=True)
            identities = self._identities([*named, *self._variables.unnamed(args, options)])
            name = f"{self._start}:{digest(ascii(identities))}:{self._variables.version}"
            if template is None:
                return CallKey(name, variables, identities)
            source = self._sources.get(name) or self._sources.setdefault(name, SourceKey(template.fill(variables)))
            return CallKey(name, variables, identities, source)
        except Exception as error:
            # An attribute or a format runs the program's own code.
            warn(warning_of(self._variables, error))
            return None

    def _identities(self, named: Sequence[tuple[str, Any]]) -> list[tuple[str, str]]:
        identities, reasons = [], {}
        for name, value in named:
            try:
                identities.append((name, self._variables.identity_of(name, value, identity_of)))
            except Unidentified as error:
                reasons[name] = f"`{name}` has {error}"
        if reasons:
            advice = advice_on(self._variables, [*reasons])
            raise Uncached(f"only values identify a call, but {', and '.join(reasons.values())}. {advice}")
        return identities

    @contextmanager
    def computing(
        self, call: CachedCall, key: CallKey, args: tuple[Any, ...], options: Mapping[str, Any]
    ) -> Iterator[None]:
        """Encloses the run of the function. Gives `call` its tags, or the reason why its result must not be stored.

        The key must be the same after the run. A hit would not repeat a change by the function. After a change by
        another task, the result may belong to the new arguments.
        """
        try:
            call.tags, call.refusal = self.tags.of_value(key.variables, key.source), None
        except Exception as error:
            call.refusal = warning_of(self._variables, error)
        yield
        now = self.key_of(args, options)
        if now is None or now.name != key.name:
            changed = [name for name, identity in key.identities if now and (name, identity) not in now.identities]
            subject = " and ".join(f"`{each}`" for each in changed) or "a value of its key"
            why = f"{subject} changed during the call. {advice_on(self._variables, changed)}"
            call.refusal = warning_of(self._variables, Uncached(why.rstrip()))
