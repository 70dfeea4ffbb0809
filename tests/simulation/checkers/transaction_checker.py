"""Checks that a history of list-append transactions is strictly serializable, with the method of Jepsen's Elle.

Each key is a list of unique elements, and a write only appends. So the longest read of a key shows the order of its
writes. Transaction A must precede transaction B if one of these dependencies exists:

    ww          B appended to a list after A
    wr          B read an element of A
    rw          A read a list that did not have B's element yet
    real time   A ended before B began

A cycle of dependencies is a violation. A transaction with an unknown outcome counts only if one of its elements was
read. It has no end, because it may commit at any later time.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise

#: A report shows this many elements from the end of a list.
SHOWN_MAX = 3


@dataclass(frozen=True, slots=True)
class Append:
    key: str
    element: str

    def __str__(self) -> str:
        return f"{self.key} += {self.element}"


@dataclass(frozen=True, slots=True)
class Read:
    key: str
    elements: tuple[str, ...]

    def __str__(self) -> str:
        return f"{self.key} = [{'... ' * (len(self.elements) > SHOWN_MAX)}{' '.join(self.elements[-SHOWN_MAX:])}]"


@dataclass(frozen=True, slots=True)
class Length:
    """A read that shows only the length of a list. It must come before the appends of its transaction, and the
    history must end with a `Read` of the key."""

    key: str
    length: int
    is_minimum: bool = False

    def __str__(self) -> str:
        return f"len({self.key}) {'>=' if self.is_minimum else '='} {self.length}"


Step = Append | Read | Length


@dataclass(slots=True)
class Transaction:
    name: str
    #: The steps in their order. Reads are present only if their results arrived.
    steps: list[Step]
    began_us: int
    #: The time at which any client first learned of the commit. It is later than `began_us`.
    ended_us: int | None = None
    #: True if the response guarantees that the transaction never commits.
    is_aborted: bool = False

    def __str__(self) -> str:
        ended = "?" if self.ended_us is None else f"{self.ended_us / 1e6:.6f}"
        return f"{self.name} ({self.began_us / 1e6:.6f} to {ended}): {', '.join(map(str, self.steps))}"


class Anomaly(Exception):
    """The history is not strictly serializable. The arguments are the kind of anomaly and the lines of evidence."""


def anomaly_in(history: Iterable[Transaction]) -> str:
    """Returns a report of one anomaly, or "" if the history is strictly serializable."""
    try:
        _Dependencies(history).check()
    except Anomaly as anomaly:
        return "\n    ".join(map(str, anomaly.args))
    return ""


def _appended(steps: Iterable[Step], key: str) -> tuple[str, ...]:
    return tuple(step.element for step in steps if isinstance(step, Append) and step.key == key)


class _Dependencies:
    """The dependency graph. A vertex is the position of a transaction in `_history`."""

    def __init__(self, history: Iterable[Transaction]) -> None:
        self._history = sorted(history, key=lambda each: each.began_us)
        #: Key -> element -> the vertex that appended it.
        self._writers: defaultdict[str, dict[str, int]] = defaultdict(dict)
        #: Key -> the longest list that was read, and its reader.
        self._longest: dict[str, tuple[tuple[str, ...], Transaction]] = {}
        #: Key -> the writers of each position. The last item has the committed writers of all unread elements.
        self._positions: defaultdict[str, list[list[int]]] = defaultdict(lambda: [[]])
        #: Vertex -> successor -> reason. The edges of real time are implicit (`_first_after`).
        self._edges: list[dict[int, str]] = [{} for _ in self._history]

    def check(self) -> None:
        for vertex, transaction in enumerate(self._history):
            if transaction.is_aborted and transaction.ended_us is not None:
                raise Anomaly("message of an aborted transaction", transaction)
            for step in transaction.steps:
                if isinstance(step, Append):
                    assert step.element not in self._writers[step.key]
                    self._writers[step.key][step.element] = vertex
                elif isinstance(step, Read):
                    self._extend_order(transaction, step)
        self._add_writes()
        for vertex, transaction in enumerate(self._history):
            for number, step in enumerate(transaction.steps):
                if not isinstance(step, Append):
                    self._add_read(vertex, step, _appended(transaction.steps[:number], step.key))
        self._check_cycles()

    def _extend_order(self, reader: Transaction, read: Read) -> None:
        order, other = self._longest.get(read.key, ((), reader))
        if len(set(read.elements)) < len(read.elements):
            raise Anomaly("duplicate element", reader, read.elements)
        if read.elements[: len(order)] != order[: len(read.elements)]:
            raise Anomaly("incompatible orders", other, order, reader, read.elements)
        if len(read.elements) > len(order):
            self._longest[read.key] = read.elements, reader

    def _add_writes(self) -> None:
        committed = {vertex for vertex, each in enumerate(self._history) if each.ended_us is not None}
        for key, (order, reader) in self._longest.items():
            for position, element in enumerate(order):
                if element not in self._writers[key]:
                    raise Anomaly("element without a writer", reader, element)
                writer = self._history[self._writers[key][element]]
                if writer.is_aborted:
                    raise Anomaly("aborted read", writer, reader)
                own = _appended(writer.steps, key)
                if (number := own.index(element)) and order[position - 1 : position] != (own[number - 1],):
                    raise Anomaly("appends out of order", writer, reader, order)
                committed.add(self._writers[key][element])
        for key, writers in self._writers.items():
            order = self._longest[key][0] if key in self._longest else ()
            unread = [vertex for element, vertex in writers.items() if vertex in committed and element not in order]
            self._positions[key] = [*([writers[element]] for element in order), unread]
            for (earlier,), later in pairwise(self._positions[key]):
                self._link(earlier, later, f"ww {key}")

    def _add_read(self, vertex: int, read: Read | Length, own: tuple[str, ...]) -> None:
        """Adds the edges of a read. `own` has the elements that its transaction appended to the key before."""
        key, reader, positions = read.key, self._history[vertex], self._positions[read.key]
        length = len(read.elements) - len(own) if isinstance(read, Read) else read.length
        if [vertex] in positions[:length] or (isinstance(read, Read) and read.elements[length:] != own):
            raise Anomaly("wrong view of own appends", reader)
        if length >= len(positions):
            raise Anomaly("lost element", reader, f"the final length of {key} is {len(positions) - 1}")
        is_exact = isinstance(read, Read) or not read.is_minimum
        if length:
            (writer,) = positions[length - 1]
            if is_exact and writer in positions[length]:
                raise Anomaly("intermediate read", self._history[writer], reader)
            self._link(writer, [vertex], f"wr {key}")
        if is_exact:
            self._link(vertex, positions[length], f"rw {key}")

    def _link(self, earlier: int, later: list[int], reason: str) -> None:
        self._edges[earlier].update((vertex, reason) for vertex in later if vertex != earlier)

    def _first_after(self, vertex: int) -> int:
        """Returns the first of the vertices that began after `vertex` had ended."""
        ended_us, history = self._history[vertex].ended_us, self._history
        return len(history) if ended_us is None else bisect_left(history, ended_us, key=lambda each: each.began_us)

    def _check_cycles(self) -> None:
        # The vertex `count + v` is the start time of v. A chain of these keeps the number of real-time edges linear.
        count, graph = len(self._history), {}
        for vertex, edges in enumerate(self._edges):
            graph[vertex] = [*edges, count + self._first_after(vertex)]
            graph[count + vertex] = [vertex, count + vertex + 1]
        try:
            TopologicalSorter(graph).prepare()
        except CycleError as error:
            cycle = min((self._shortest_cycle(vertex) for vertex in error.args[1] if vertex < count), key=len)
            lines = [f"{self._history[a]}  --{self._edges[a].get(b, 'real time')}-->" for a, b in pairwise(cycle)]
            raise Anomaly("dependency cycle", *lines, "the first transaction") from None

    def _shortest_cycle(self, start: int) -> list[int]:
        """Returns the shortest path from `start` back to `start`, by breadth-first search."""
        paths, seen, reached_from = [[start]], set(), len(self._history)
        for path in paths:
            first = self._first_after(path[-1])
            for vertex in (*self._edges[path[-1]], *range(first, reached_from)):
                if vertex == start:
                    return [*path, start]
                if vertex not in seen:
                    seen.add(vertex)
                    paths.append([*path, vertex])
            reached_from = min(reached_from, first)
        raise AssertionError("the vertex is not part of a cycle")
