"""Validates the list or the prefix of the queues that a program receives from."""

from collections.abc import Iterable

from .._arguments import several, text
from .._source import Source as Source

#: Maximum number of names in a list that the cluster supports.
NAMES_MAX = 20_000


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
