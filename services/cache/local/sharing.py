"""Decides when this node shares every line (docs/internals/coherence.md). Only speed depends on these decisions.

A sharer reads without asking the leader, but every write waits for it. So a node shares only while it has many reads.
"""

from collections.abc import Callable

from mufakat_server.raft.errors import RaftError
from mufakat_server.raft.events import RESTORED_TOPIC
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.envelope import propose

from ..replica import CacheReplica
from ..replicated.commands import SetSharing
from ..replicated.fills import SHARING_TOPIC
from .coherence import Coherence

#: Reads and writes are counted in windows of this length.
WINDOW_MS = 1_000
#: A node does not enter if the cluster changes more lines than this for each read that the node sends to the leader.
CHANGES_PER_READ_MAX = 16
#: Entering needs this many times more reads than staying, so that a node does not oscillate.
HYSTERESIS = 4
#: A read counts for at most this many of the pipelined commands behind it.
DELAYED_COMMANDS_MAX = 8
#: The leader withdraws a sharer that has not replied for this long. It would otherwise appear to hold new lines.
SILENCE_MS_MAX = 2_000


class Sharing:
    def __init__(self, context: NodeContext, node: CacheReplica, coherence: Coherence) -> None:
        self._context = context
        self._node = node
        self._coherence = coherence
        self._reads_min = context.settings.cache_sharing_reads_min
        self._is_proposing = False
        self._stop_reviews: Callable[[], None] | None = None
        self._start_window()
        node.subscribe(SHARING_TOPIC, self._on_sharers_changed)
        node.subscribe(RESTORED_TOPIC, self._on_sharers_changed)
        context.metrics.cache_sharing.watch(lambda: [((), int(node.id in self._sharers))])

    @property
    def _sharers(self) -> tuple[str, ...]:
        machine = self._node.machine
        return machine.inner.store.sharers.nodes if machine.has_state else ()

    def _start_window(self) -> None:
        self._window_ends_ms = self._node.unpaused_ms() + WINDOW_MS
        self._reads_before = self._coherence.shared_reads
        self._changes_before = self._coherence.changed_lines
        self._remote_reads = 0

    def count_remote_reads(self, count: int = 1) -> None:
        """Counts read requests that need the leader. Enters if there are enough of them."""
        node = self._node
        if not self._reads_min or self._is_proposing or node.id in self._sharers:
            return
        if node.unpaused_ms() >= self._window_ends_ms:
            self._start_window()
        self._remote_reads += count
        if node.machine.has_state and self._is_worthwhile(self._remote_reads) and node.may_serve_locally():
            self._start_window()
            self._start(SetSharing(node.id, is_sharing=True))

    def count_delayed_commands(self, count: int) -> None:
        """Counts the commands behind a read that is no hit. A pipeline runs one read at a time, so slow fills alone
        would never be frequent enough."""
        self.count_remote_reads(min(count, DELAYED_COMMANDS_MAX))

    def _is_worthwhile(self, reads: int) -> bool:
        changes = self._coherence.changed_lines - self._changes_before
        return 0 < self._reads_min <= reads and changes <= CHANGES_PER_READ_MAX * reads and self._all_lines_fit()

    def _all_lines_fit(self) -> bool:
        """Returns False if the user has limited this node's lines to less than the cache contains."""
        settings, lines = self._context.settings, self._node.machine.inner.store.lines
        too_many = "cache_lines_max" in settings.given and lines.length > settings.cache_lines_max
        too_large = "cache_lines_bytes_max" in settings.given and lines.bytes > settings.cache_lines_bytes_max
        return not (too_many or too_large)

    def _on_sharers_changed(self, _: object) -> None:
        if self._sharers and self._stop_reviews is None:
            self._stop_reviews = self._node.on_pulse(self._review)
        elif not self._sharers and self._stop_reviews is not None:
            self._stop_reviews()
            self._stop_reviews = None

    def _review(self) -> None:
        node = self._node
        for sharer in self._sharers:
            if self._is_proposing or not node.is_current:
                return
            if self._has_no_benefit() if sharer == node.id else self._is_gone(sharer):
                self._start(SetSharing(sharer, is_sharing=False))

    def _has_no_benefit(self) -> bool:
        """Judges the window once it has ended, and starts the next one."""
        if self._node.unpaused_ms() < self._window_ends_ms:
            return False
        reads = self._coherence.shared_reads - self._reads_before
        stays = self._is_worthwhile(HYSTERESIS * reads)
        self._start_window()
        return not stays

    def _is_gone(self, sharer: str) -> bool:
        silence_ms = self._node.silence_ms(sharer)
        return self._node.leads and (silence_ms is None or silence_ms > SILENCE_MS_MAX)

    def _start(self, command: SetSharing) -> None:
        self._is_proposing = True
        self._context.background.start("change the sharers", self._propose(command))

    async def _propose(self, command: SetSharing) -> None:
        try:
            await propose(self._node, command)
        except RaftError:
            # A later window comes to the same decision.
            pass
        finally:
            self._is_proposing = False
