"""The committed log and the leaders of a group, assembled from the actions of all its nodes."""

from typing import Any

from mufakat_server.raft.core.types import Entry, Index, Term
from tests.simulation.invariants.observer import Observer
from tests.simulation.invariants.replica import Replica


class Truth(Observer):
    section = "paper 5.4.3"

    def __init__(self, group) -> None:
        super().__init__(group)
        #: Committed entries, index 1 first. Each is taken from the first node that committed it.
        self.entries: list[Entry] = []
        #: The term in which each entry was committed. It may be later than the entry's own term.
        self.commit_terms: list[Term] = []
        #: The leader of each term.
        self.leaders: dict[Term, str] = {}

    @property
    def commit_index(self) -> Index:
        return len(self.entries)

    def on_commit(self, node: Replica, before: Index, after: Index) -> None:
        log, known = node.core.log, self.entries
        if after <= len(known):
            return
        if log.compacted_index > len(known):
            self.fail(f"{node.id} skipped to {log.compacted_index}, which no node has committed")
        known.extend(log.slice(len(known) + 1, entries_max=1 << 30, bytes_max=1 << 40, end=after))
        self._note_term(node)

    def on_applied(self, node: Replica, entry: Entry, result: Any) -> None:
        # A turn can commit and apply an entry before `on_commit` is called.
        if entry.index == len(self.entries) + 1:
            self.entries.append(entry)
            self._note_term(node)

    def _note_term(self, node: Replica) -> None:
        self.commit_terms += [node.core.state.term] * (len(self.entries) - len(self.commit_terms))
