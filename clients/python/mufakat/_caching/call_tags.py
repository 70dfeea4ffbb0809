"""Chooses the tags of a cached result, and what `invalidate` clears to reach all calls with equal arguments.

    call                       `invalidate` finds the value through
    plain, with a template     its key
    any other with a template  the *key tag* of the key as written, which each change of that key invalidates
    without a template         the *call tag*

The call tag is a digest of the function's name and of the arguments, in which equal ones are alike. It omits the code
and the captured variables, so it also reaches the values of a process in which these differ.

Equal values can fill a template with different texts, as `1` and `1.0` do. So `invalidate` also tries the text of the
equal `int` or `str`, and a result for any other such value also has the call tag.
"""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from .cached_call import SourceKey
from .equality import equality_of, is_simplest
from .identities import Identify, Unidentified, digest
from .key_templates import KeyTemplate, fields_in, variable_in
from .released_tags import UNTAGGED_TYPES, released_identity_of
from .uncached import Uncached, warn
from .variables import NAME_CHARACTERS_MAX, Variables

#: The cluster's limits: the number of tags of a value, and by default the size of a name.
TAGS_MAX = 16
NAME_BYTES_MAX = 256

_find_control = re.compile(r"[\x00-\x1f\x7f-\x9f\ufeff\ud800-\udfff]").search


class Invalidation(NamedTuple):
    """The keys to delete, with the prefix, and the tags to invalidate."""

    keys: Sequence[str]
    tags: Sequence[str]


class CallTags:
    """The tags of one cached function. `tags` are those that the program has given."""

    def __init__(self, variables: Variables, template: KeyTemplate | None, tags: Sequence[str], prefix: str) -> None:
        self._variables, self._template, self._tags, self._prefix = variables, template, tags, prefix
        self._tag_templates = [*filter(self._is_template, tags)]

    def _is_template(self, tag: str) -> bool:
        """Returns True if the tag has placeholders, and each names a variable. Any other tag is plain text."""
        try:
            names = [variable_in(each.path) for each in fields_in(tag)]
        except ValueError:
            return False
        unknown = [each for each in names if each not in self._variables.names]
        for name in filter(str.isidentifier, unknown):
            warn(f"The tag {tag!r} is not filled, because {self._variables.function_name} has no variable `{name}`.")
        return bool(names) and not unknown

    def of_value(self, variables: Mapping[str, Any], source: SourceKey | None) -> list[str]:
        """Also returns the program's tags as written, because it may invalidate either form."""
        filled = [tag.format_map(variables) for tag in self._tag_templates]
        if not all(map(_is_name, filled)):
            raise Uncached(f"a filled tag must have 1 to {NAME_BYTES_MAX} bytes, without control characters.")
        values = self._variables.values_in(variables)
        own = self._released_tags(values) + ([] if source is None else [source.tag])
        if self._template is None or not all(map(is_simplest, values)):
            own.append(self._call_tag(values))
        tags = [*dict.fromkeys((*self._tags, *filled, *own))]
        if len(tags) > TAGS_MAX:
            raise Uncached(
                f"it has more than {TAGS_MAX} tags. A tag with placeholders counts twice, and `invalidate` needs up "
                "to three."
            )
        return tags

    def invalidation_of(self, args: tuple[Any, ...], options: Mapping[str, Any]) -> Invalidation:
        """Raises `TypeError` if an argument is missing or unknown, or if its type contradicts its annotation."""
        variables = self._variables.of_invalidation(args, options)
        values = self._variables.values_in(variables)
        keys, tags = [], self._released_tags(values)
        # No result is stored for a value that cannot be identified.
        with suppress(Unidentified):
            tags.append(self._call_tag(values))
        if (template := self._template) is not None:
            names = [template.fill(variables)]
            # The format may not fit an `int`.
            with suppress(ValueError):
                names.append(template.fill_simplest(variables))
            for name in dict.fromkeys(names):
                # A deletion also invalidates the key tag. But with a separator, a value could name other data.
                if template.is_separated(name) and (_is_name(name) or template.has_plain_types(values)):
                    keys.append(name)
                else:
                    tags.append(SourceKey(name).tag)
        return Invalidation(keys, [*dict.fromkeys(tags)])

    def _call_tag(self, values: Sequence[Any]) -> str:
        # A token may be limited to the start of the template.
        start = self._prefix if self._template is None else self._template.literals[0]
        return start[: len(self._prefix) + NAME_CHARACTERS_MAX] + self._tag_end(values, equality_of)

    def _released_tags(self, values: Sequence[Any]) -> list[str]:
        if self._template is not None and UNTAGGED_TYPES.issuperset(map(type, values)):
            return []
        captured = self._variables.released_contents() if self._template is None else []
        # 0.5.0 has no value either if a record's own `__getstate__` fails.
        with suppress(Exception):
            more = [*map(released_identity_of, captured)]
            return [self._prefix + self._tag_end(values, released_identity_of, *more)]
        return []

    def _tag_end(self, values: Sequence[Any], identify: Identify, *more: str) -> str:
        variables = self._variables
        identities = [variables.identity_of(*each, identify) for each in zip(variables.paths, values, strict=True)]
        return f"{variables.shown_name}:{digest(','.join((variables.function_name, *identities, *more)))}"


def _is_name(text: str) -> bool:
    return not _find_control(text) and 0 < len(text.encode()) <= NAME_BYTES_MAX
