"""The queues that a consumer receives from: one queue, a list of queues, or all queues with a prefix."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from .._values.arguments import several, text

#: Maximum number of names in a list that the cluster supports.
NAMES_MAX = 20_000
#: A description of a list shows this many names.
SHOWN_NAMES_MAX = 3


@dataclass(frozen=True, slots=True)
class Source:
    """Has either `names` or a `prefix`. `source_of` validates the arguments of a program."""

    names: tuple[str, ...] = ()
    prefix: str = ""
    #: True if an earlier name goes first. Otherwise the queues take turns.
    strict: bool = False

    def __str__(self) -> str:
        if self.prefix:
            return f"the queues with the prefix {self.prefix!r}"
        shown = ", ".join(map(repr, self.names[:SHOWN_NAMES_MAX]))
        others = len(self.names) - SHOWN_NAMES_MAX
        return f"{shown} and {others:,} more" if others > 0 else shown

    def overlaps(self, other: Source) -> bool:
        """Returns True if a queue can belong to both sources."""
        if self.prefix and other.prefix:
            return self.prefix.startswith(other.prefix) or other.prefix.startswith(self.prefix)
        if prefix := self.prefix or other.prefix:
            return any(name.startswith(prefix) for name in self.names or other.names)
        return not set(self.names).isdisjoint(other.names)

    @property
    def is_single(self) -> bool:
        """True if the requests name one queue, which nodes of every release understand."""
        return len(self.names) == 1 and not self.strict

    @property
    def fields(self) -> dict[str, Any]:
        """The fields for `queue.deq` and `queue.consume`."""
        if self.prefix:
            return {"prefix": self.prefix}
        if self.is_single:
            return {"queue": self.names[0]}
        return {"queues": self.names, "strict": True} if self.strict else {"queues": self.names}


def source_of(names: Iterable[str] | None, prefix: str | None = None, *, strict: bool = False) -> Source:
    """Validates the arguments of `Client.queues`, and removes repeated names. Raises `TypeError` or `ValueError`."""
    if not isinstance(strict, bool):
        raise TypeError(f"`strict` is {strict!r}, but must be True or False.")
    if prefix is not None:
        if names is not None:
            raise ValueError("`names` and `prefix` cannot be combined; pass only one of them.")
        if not text(prefix, "prefix"):
            raise ValueError('`prefix` is empty, but must be the start of the names, such as "customer:".')
        if strict:
            raise ValueError("`strict` requires a list of names, because the queues of a prefix have no order.")
        return Source(prefix=prefix)
    if not isinstance(names, Iterable):
        raise TypeError(f'`names` is {names!r}. Pass a list such as ["mail", "sms"], or a `prefix`.')
    if strict and isinstance(names, set | frozenset):
        raise TypeError("`strict` requires a list of names, because a set has no order.")
    unique = tuple(dict.fromkeys(text(each, "names") for each in several(names, "names")))
    if not 1 <= len(unique) <= NAMES_MAX:
        raise ValueError(f"`names` has {len(unique):,} names, but must have 1 to {NAMES_MAX:,}; or pass a `prefix`.")
    if "" in unique:
        raise ValueError("`names` contains an empty name.")
    return Source(unique, strict=strict)
