"""Checks that a read which starts after an acknowledged invalidation never gets the old value.

All values are unique. A value is *old* for an invalidation if a client knew, before the invalidation was requested,
that the value was stored or that its fill lease was granted. A missing value is always allowed, because of eviction.
"""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from math import inf

from mufakat_server.services.cache.replicated.tables.key_tags import key_tag

#: The kinds of invalidations. `WRITE` and `DELETE` also invalidate the key tag of their key.
WRITE, DELETE, TAG, FLUSH = "write", "deletion", "tag invalidation", "flush"


@dataclass(slots=True)
class Value:
    key: str
    tags: tuple[str, ...] = ()
    #: When the client received its fill lease. That read has announced the value's key tag.
    leased_us: float = inf
    is_rejected: bool = False
    #: True if that read has also announced writes.
    is_guarded: bool = False


@dataclass(frozen=True, slots=True)
class Invalidation:
    kind: str
    #: A key or a tag.
    name: str
    asked_us: int
    told_us: int


@dataclass(frozen=True, slots=True)
class Read:
    key: str
    value: str
    asked_us: int
    how: str = ""
    #: The invalidations that precede this read in its own pipeline or transaction.
    behind: tuple[Invalidation, ...] = ()


@dataclass(slots=True)
class ValueRecord:
    values: dict[str, Value] = field(default_factory=dict)
    invalidations: list[Invalidation] = field(default_factory=list)
    reads: list[Read] = field(default_factory=list)
    #: `(key, value)` -> the first time at which a client knew that the key had this value.
    stored_us: defaultdict[tuple[str, str], float] = field(default_factory=lambda: defaultdict(lambda: inf))

    def on_stored(self, key: str, value: str, now_us: int) -> None:
        self.stored_us[key, value] = min(self.stored_us[key, value], now_us)

    def reason(self, invalidation: Invalidation, key: str, text: str) -> str:
        """Returns why the invalidation removes the value `text` from `key`, or "" if it need not."""
        value, kind, name, asked_us = self.values[text], invalidation.kind, invalidation.name, invalidation.asked_us
        was_here = self.stored_us[key, text] < asked_us
        was_stored = was_here or self.stored_us[value.key, text] < asked_us
        was_leased = value.leased_us < asked_us
        if kind == TAG:
            return kind if name in value.tags and (was_stored or was_leased) else ""
        if kind == FLUSH or name == key:
            # A flush is not atomic, so a concurrent `RENAME` can save a value.
            return kind if was_here or (was_leased and key == value.key) else ""
        is_old = was_stored or (was_leased and (kind == DELETE or value.is_guarded))
        return f"key tag {kind}" if value.tags and is_old and key_tag(name) in value.tags else ""


def check_values(record: ValueRecord) -> Iterator[str]:
    for read in record.reads:
        value = record.values.get(read.value)
        if value is None or value.is_rejected:
            yield f"a read got a value that was not written: {read}"
            continue
        for each in (*read.behind, *(each for each in record.invalidations if each.told_us < read.asked_us)):
            if reason := record.reason(each, read.key, read.value):
                yield f"a read got the old value after a {reason}: {read}, {value}, {each}"
