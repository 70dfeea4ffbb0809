"""Records which function of this process uses each key template, so that two functions never share a value."""

import re
from collections import deque
from weakref import WeakValueDictionary, ref

from .key_templates import SEPARATOR, KeyTemplate

#: The values of a function outlive it. So this many of the newest claims stay after their functions are gone.
KEPT_CLAIMS_MAX = 1_000


class Claim:
    """The first definition of a function with a template."""

    def __init__(self, function_name: str, version: object, template: KeyTemplate) -> None:
        self.function_name = function_name
        self.version = version
        self._pattern = template.pattern
        #: The claims of other templates that may have the same text, such as `user:{name}` and `user:count`.
        self.rivals: set[ref[Claim]] = set()

    def is_contested(self, key: str) -> bool:
        """Returns True if a call with another template can have this key too."""
        return any((rival := each()) and re.fullmatch(rival._pattern, key) for each in tuple(self.rivals))


_claims: WeakValueDictionary[tuple[str, ...], Claim] = WeakValueDictionary()
_kept: deque[Claim] = deque(maxlen=KEPT_CLAIMS_MAX)


def claim(template: KeyTemplate, function_name: str, version: object) -> Claim:
    """Returns the claim to a template. It may belong to another function, or to an earlier definition."""
    first = _claims.setdefault(template.literals, new := Claim(function_name, version, template))
    if first is new:
        _kept.append(new)
        # Another thread may add a claim meanwhile.
        for literals, other in _claims.copy().items():
            if other is not new and _may_overlap(template.literals, literals):
                new.rivals.add(ref(other, new.rivals.discard))
                other.rivals.add(ref(new, other.rivals.discard))
    return first


def _may_overlap(one: tuple[str, ...], other: tuple[str, ...]) -> bool:
    return (
        (one[0].startswith(other[0]) or other[0].startswith(one[0]))
        and (one[-1].endswith(other[-1]) or other[-1].endswith(one[-1]))
        and "".join(one).count(SEPARATOR) == "".join(other).count(SEPARATOR)
    )
