"""Defines the *sets* of queues from which one dequeue can deliver: all queues with a prefix, or a list of queues."""

from collections.abc import Iterable, Sequence
from hashlib import sha256
from typing import NamedTuple

from mufakat_server.common.wire import pack_large


class QueueSet(NamedTuple):
    """Create it with `of_prefix` or `of_list`. Compare sets by `key`, because their names may be many."""

    #: The prefix, or the id of the list. The id is a SHA-256 hash of the other two fields.
    key: str | bytes
    #: Empty for a prefix.
    names: Sequence[str] = ()
    #: If true, an earlier name goes first. Otherwise the queues take turns.
    is_strict: bool = False

    @classmethod
    def of_prefix(cls, prefix: str) -> QueueSet:
        return cls(prefix)

    @classmethod
    def of_list(cls, names: Sequence[str], *, is_strict: bool = False) -> QueueSet:
        """Removes duplicates. Lists that take turns are sorted, so that their order does not change their id."""
        distinct = tuple(dict.fromkeys(names) if is_strict else sorted(set(names)))
        return cls(sha256(pack_large((distinct, is_strict))).digest(), distinct, is_strict)


#: What a consumer receives from: the name of one queue, or a set.
Source = str | QueueSet


def members_among(source: Source, names: Iterable[str]) -> set[str]:
    """Returns those of the names that belong to the source."""
    if isinstance(source, str):
        return {source}.intersection(names)
    if isinstance(source.key, str):
        return {name for name in names if name.startswith(source.key)}
    return set(names).intersection(source.names)
