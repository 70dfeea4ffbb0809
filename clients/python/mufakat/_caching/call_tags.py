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
from .equality import equality_of, is_simplest, simplest
from .identities import Identify, digest
from .key_templates import KeyTemplate, fields_in, variable_in
from .released_tags import UNTAGGED_TYPES, released_identity_of
from .uncached import Uncached, warn
from .variables import Variables

#: The cluster's limits: the number of tags of a value, and by default the size of a name.
TAGS_MAX = 16
NAME_BYTES_MAX = 256
#: The call tag of a function with a template ends with this many digits of a digest.
TAG_DIGITS = 32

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
        # No result is stored for an object outside the list of types, whose own code may raise any error.
        with suppress(Exception):
            tags.append(self._call_tag(values))
        if (template := self._template) is not None:
            name = template.fill(variables)
            #: Each text, and whether it may be the key of a plain call, also in a process with other annotations.
            texts = {name: _is_name(name) or template.has_plain_types(values)}
            with suppress(Exception):
                is_plain = template.has_plain_types([*map(simplest, values)])
                texts.setdefault(template.fill_simplest(variables), is_plain)
            for text, may_be_plain in texts.items():
                # A deletion also invalidates the key tag. But any other text could be the key of other data.
                if may_be_plain and template.is_separated(text):
                    keys.append(text)
                else:
                    tags.append(SourceKey(text).tag)
        return Invalidation(keys, [*dict.fromkeys(tags)])

    def _call_tag(self, values: Sequence[Any]) -> str:
        end = self._tag_end(values, equality_of)
        if self._template is None:
            return self._prefix + end
        # A token may be limited to the start of the template.
        start = self._template.literals[0].encode()[: NAME_BYTES_MAX - TAG_DIGITS].decode(errors="ignore")
        return start + digest(end)[:TAG_DIGITS]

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
