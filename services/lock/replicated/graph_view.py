"""Builds the wait-for graph that `lock.graph` shows to users.

Each edge connects an owner with a lock that it holds or waits for. This keeps the graph small: edges between owners
would need one edge per pair of a waiter and a holder.

Each query does a limited amount of work. If it omits something to stay within the limit, it sets `left_out` in the
result. The functions are read-only. Times are on the cluster's replicated clock. A *hold* is one grant of a lock.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain, islice
from typing import Literal, NotRequired, TypedDict

from mufakat_server.services.base.replicated.command import CommandResult

from . import queries
from .records import MODES, Hold, Lock, Waiter
from .results import ModeName, SlotFields
from .tables import LockTables

#: Maximum number of holders, and of waiters, shown per lock. There is one exception: if a query came to the lock by
#: following an owner's edge, that owner is always shown too. The code calls this owner `reached_by`.
SHOWN_PER_LOCK_MAX = 16
#: Maximum number of holds and waiters that one query visits, shown or not. This takes a few milliseconds.
VISITED_MAX = 20_000


class NodeRow(TypedDict):
    kind: Literal["lock", "owner"]
    name: str
    #: Only for a lock.
    holder_count: NotRequired[int]
    queue_length: NotRequired[int]


class EdgeRow(SlotFields):
    owner: str
    key: str
    relation: Literal["holds", "waits"]
    mode: ModeName
    #: Only for the relation `holds`.
    token: NotRequired[int]
    expires_ms: NotRequired[int | None]
    #: Only for the relation `waits`.
    place: NotRequired[int]
    deadline_ms: NotRequired[int]


class GraphResult(CommandResult):
    nodes: list[NodeRow]
    edges: list[EdgeRow]
    left_out: bool
    next: str | None


def page(tables: LockTables, after: str, edges_max: int, prefixes: tuple[str, ...], contains: str) -> GraphResult:
    """Returns the locks that have waiters and the text `contains` in their key, in key order, after the key `after`.
    Adds whole locks until the page has at least `edges_max` edges. `next` is the cursor of the next page."""
    builder = GraphBuilder(tables, edges_max, prefixes)
    last = after
    keys = chain.from_iterable(tables.contended.begins_with(prefix, after) for prefix in prefixes)
    for scanned, key in enumerate(keys):
        if builder.is_full or scanned >= VISITED_MAX:
            return builder.result(following=last)
        if contains in key:
            builder.add(key)
        last = key
    return builder.result()


def around(tables: LockTables, key: str, owner: str, edges_max: int, prefixes: tuple[str, ...]) -> GraphResult:
    """Returns the part of the graph around a lock or an owner, nearest first, up to about `edges_max` edges. Locks
    without waiters are omitted, except for `key` itself and the locks that `owner` holds."""
    builder = GraphBuilder(tables, edges_max, prefixes)
    pending = deque([owner] if owner else builder.add(key))
    while pending:
        reached = pending.popleft()
        for near in builder.locks_of(reached, all_held=reached == owner):
            if builder.is_full:
                builder.left_out = True
                return builder.result()
            pending.extend(builder.add(near, reached))
    return builder.result()


class GraphBuilder:
    """Collects the nodes and edges of a result, one lock at a time. Omits keys that match none of `prefixes`."""

    def __init__(self, tables: LockTables, edges_max: int, prefixes: tuple[str, ...]) -> None:
        self._prefixes = prefixes
        self._tables = tables
        self._edges_max = edges_max
        self._locks: dict[str, NodeRow] = {}
        #: The owner nodes by name, in the order in which they were found.
        self._owners: dict[str, NodeRow] = {}
        self._edges: list[EdgeRow] = []
        self._visited = 0
        #: True if the result omits something that is connected to an added lock or owner.
        self.left_out = False

    @property
    def is_full(self) -> bool:
        return len(self._edges) >= self._edges_max or self._visited >= VISITED_MAX

    def result(self, following: str | None = None) -> GraphResult:
        nodes = [*self._locks.values(), *self._owners.values()]
        return {"ok": True, "nodes": nodes, "edges": self._edges, "left_out": self.left_out, "next": following}

    def locks_of(self, owner: str, *, all_held: bool) -> Iterator[str]:
        """Yields the keys that the owner waits for, then the keys that it holds. Skips keys that are already in the
        graph. Unless `all_held` is set, also skips held keys that have no waiters."""
        tables = self._tables
        held = tables.held_by(owner)
        keys: Iterable[str] = (tables.holds[token].key for token in held)
        if not all_held and len(held) > len(tables.contended):
            keys = tables.contended
        wanted = (waiter.key for waiter in tables.waits.get(owner, {}).values())
        for key in chain(wanted, keys):
            if self._visited >= VISITED_MAX:
                self.left_out = True
                return
            self._visited += 1
            is_wanted = key not in self._locks and key.startswith(self._prefixes)
            if is_wanted and self._has_edge(owner, key, all_held=all_held):
                yield key

    def _has_edge(self, owner: str, key: str, *, all_held: bool) -> bool:
        """Returns True if the owner waits for the key, or has a hold on it that the graph should show."""
        tables = self._tables
        waiter = tables.waiter_of(key, owner)
        if waiter is not None and waiter.at(tables.time_ms) is not None:
            return True
        lock = tables.locks[key]
        hold = lock.hold_of(owner) if all_held or lock.queue else None
        return hold is not None and not tables.has_expired(hold)

    def add(self, key: str, reached_by: str = "") -> list[str]:
        """Adds a lock and its edges, if the lock is in use. Returns the owners that are new to the graph."""
        tables = self._tables
        lock = tables.locks.get(key)
        if lock is not None and tables.has_unswept:
            self._visited += lock.holder_count + lock.queue_length
            lock = tables.seen(lock)
        if lock is None:
            return []
        edges = [_hold_edge(hold) for hold in _holds(lock, reached_by)]
        edges += [_wait_edge(position, waiter) for position, waiter in self._positions(lock, key, reached_by)]
        self.left_out = self.left_out or len(edges) < lock.holder_count + lock.queue_length
        self._edges += edges
        self._locks[key] = {
            "kind": "lock",
            "name": key,
            "holder_count": lock.holder_count,
            "queue_length": lock.queue_length,
        }
        found = dict.fromkeys(edge["owner"] for edge in edges if edge["owner"] not in self._owners)
        self._owners |= {owner: {"kind": "owner", "name": owner} for owner in found}
        return list(found)

    def _positions(self, lock: Lock, key: str, reached_by: str) -> Iterator[tuple[int, Waiter]]:
        """Yields `(position, waiter)` for the first waiters. Also yields the waiter of the owner `reached_by`."""
        wait_list: Mapping[str, Waiter] = lock.queue or {}
        yield from islice(enumerate(wait_list.values(), 1), SHOWN_PER_LOCK_MAX)
        own = self._tables.waiter_of(key, reached_by)
        if own is not None and own.id in wait_list:
            position = next(position for position, id in enumerate(wait_list, 1) if id == own.id)
            self._visited += position
            if position > SHOWN_PER_LOCK_MAX:
                yield position, wait_list[own.id]


def _holds(lock: Lock, reached_by: str) -> list[Hold]:
    """Returns the oldest holds (those with the lowest fencing tokens), and the hold of the owner `reached_by`."""
    if lock.first is None:
        return []
    shown = [lock.first, *islice((lock.more or {}).values(), SHOWN_PER_LOCK_MAX - 1)]
    own = lock.hold_of(reached_by)
    return shown if own is None or own.token <= shown[-1].token else [*shown, own]


def _hold_edge(hold: Hold) -> EdgeRow:
    edge: EdgeRow = {
        "owner": hold.owner,
        "key": hold.key,
        "relation": "holds",
        "mode": MODES[hold.exclusive],
        "token": hold.token,
        "expires_ms": hold.expires_ms,
    }
    queries.add_slots(edge, hold)
    return edge


def _wait_edge(position: int, waiter: Waiter) -> EdgeRow:
    edge: EdgeRow = {
        "owner": waiter.owner,
        "key": waiter.key,
        "relation": "waits",
        "mode": MODES[waiter.exclusive],
        "place": position,
        "deadline_ms": max(listener.deadline_ms for listener in waiter.listeners),
    }
    queries.add_slots(edge, waiter)
    return edge
