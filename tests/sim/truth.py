"""The global truth about the cluster, assembled from the actions of the nodes.

`entries` has every committed entry, taken from the first node that committed it. The results and snapshots of each
node are compared with those of the first node that produced them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any
from zlib import crc32

from mufakat_server.raft.core.types import Entry, Index, SnapshotMeta, Term
from tests.sim.observer import Observer

if TYPE_CHECKING:
    from tests.sim.node import SimNode
    from tests.sim.world import World


class Truth(Observer):
    section = "paper 5.4.3"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        #: Committed entries, index 1 first.
        self.entries: list[Entry] = []
        #: The term in which each entry was committed. It may be later than the entry's own term.
        self.commit_terms: list[Term] = []
        #: Result of each applied entry, index 1 first.
        self.answers: list[Any] = []
        #: The leader of each term.
        self.leaders: dict[Term, str] = {}
        #: The index at which each command first took effect.
        self.effects: dict[bytes, Index] = {}
        self._states: dict[Index, int] = {}

    @property
    def commit_index(self) -> Index:
        return len(self.entries)

    def on_commit(self, node: SimNode, before: Index, after: Index) -> None:
        log, known = node.core.log, self.entries
        if after <= len(known):
            return
        if log.compacted_index > len(known):
            self.fail(f"{node.id} skipped to {log.compacted_index}, committed nowhere before")
        known.extend(log.slice(len(known) + 1, entries_max=1 << 30, bytes_max=1 << 40, end=after))
        self._note_term(node)

    def on_applied(self, node: SimNode, entry: Entry, answer: Any) -> None:
        index = entry.index
        if index == len(self.entries) + 1:
            self.entries.append(entry)
            self._note_term(node)
        first = self.effects.get(entry.data, index) if entry.data else index
        if first < index and self.answers[first - 1][0] != answer[0]:
            self.fail(f"a retry at {index} was answered {answer[0]}, not {self.answers[first - 1][0]}")
        if index > len(self.answers):
            if index != len(self.answers) + 1:
                self.fail(f"{node.id} applied {index} before anyone applied {len(self.answers) + 1}")
            self.answers.append(answer)
            self.effects.setdefault(entry.data, index)
        elif self.answers[index - 1] != answer:
            self.fail(f"{node.id} answered {answer} at {index}, others {self.answers[index - 1]}")

    def _note_term(self, node: SimNode) -> None:
        self.commit_terms += [node.core.state.term] * (len(self.entries) - len(self.commit_terms))

    def check_snapshot(self, node: SimNode, meta: SnapshotMeta, data: tuple[bytes, ...]) -> None:
        """Checks that replicas with the same applied index have byte-identical state."""
        digest = crc32(b"|".join(data))
        known = self._states.setdefault(meta.index, digest)
        if known != digest:
            self.fail(f"{node.id} holds another state at {meta.index} than the others")
