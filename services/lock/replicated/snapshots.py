"""Encodes and decodes the snapshot records of holds and waiters. `LockTables.snapshot` lists all records."""

from collections.abc import Iterable, Iterator
from sys import intern
from typing import Any

from msgspec.structs import astuple, replace

from .records import Hold, Listener, Waiter

#: The format version of the snapshot records. In version 1, a waiter had only one request.
SNAPSHOT_VERSION = 2

#: The default values of the last fields of `Hold` and `Waiter`. Log versions 7 and 12 added these fields.
HOLD_LATER = ("", 0, 1, "")
WAITER_LATER = ("", 0, 1, (), "")


def records_of(head: list[Any], holds: Iterable[Hold], waiters: list[Waiter]) -> Iterator[list[Any]]:
    yield head
    for hold in holds:
        yield ["hold", *_without_defaults(astuple(hold), HOLD_LATER)]
    for waiter in waiters:
        yield ["waiter", *_without_defaults(astuple(waiter), WAITER_LATER)]


def _without_defaults(record: tuple[Any, ...], later: tuple[Any, ...]) -> tuple[Any, ...]:
    """Drops trailing fields that have their default value, so that replicas of all releases write equal records.
    `later` has the defaults of the fields that were added later."""
    if record[-len(later) :] == later:
        return record[: -len(later)]
    while record[-1] == later[-1]:
        record, later = record[:-1], later[:-1]
    return record


def decode_hold(fields: list[Any]) -> Hold:
    """Decodes a hold. In snapshot version 1, `unheard` is missing: the waiter's id, if any, is its only item."""
    hold = Hold(*fields)
    unheard = tuple(hold.unheard) or ((hold.waiter,) if hold.waiter else ())
    return replace(hold, node=intern(hold.node), unheard=unheard)


def decode_waiter(fields: list[Any]) -> Waiter:
    """Decodes a snapshot record. Version 1 has no listeners: the waiter itself describes its only request."""
    waiter = Waiter(*fields)
    only = [waiter.id, waiter.exclusive, waiter.deadline_ms, waiter.node, waiter.boot]
    listeners: Iterable[Iterable[Any]] = waiter.listeners or [only]
    return replace(
        waiter,
        node=intern(waiter.node),
        boot=intern(waiter.boot),
        listeners=tuple(Listener(id, x, due, intern(node), intern(boot)) for id, x, due, node, boot in listeners),
        also=tuple((key, exclusive) for key, exclusive in waiter.also),
    )
