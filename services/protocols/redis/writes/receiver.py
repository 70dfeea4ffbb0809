"""Receives the Redis requests of all nodes while this node leads, and passes them to the writer of the term.

Every member of the cache group has a receiver, even if its own Redis port is off.
"""

from dataclasses import dataclass

from mufakat_server.common.wire import pack_known
from mufakat_server.raft.events import OPENING_TOPIC
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.cache.replica import replica_of
from mufakat_server.services.cache.replicated.conditional_writes import FAILED_TOPIC, FailedEvent

from ..views import Views
from .link import FRAME, RECEIPT, Downlink, unpack_frame
from .messages import CommandRequest, Following, ForwardedRequests, unpack_requests
from .stalls import StallRecords
from .writer import Writer

#: A link is closed if it has stopped within a large request for this long. Its node has probably died.
INCOMPLETE_MS_MAX = 60_000


@dataclass(eq=False, slots=True)
class _Link:
    downlink: Downlink
    #: The large request whose sections are arriving.
    incomplete: CommandRequest | None = None
    heard_ms: int = 0


class Receiver:
    def __init__(self, context: NodeContext, views: Views, stalls: StallRecords) -> None:
        self._views = views
        self._stalls = stalls
        self._context = context
        node = self._node = replica_of(context)
        #: The term of the attributes below.
        self._term = 0
        self._writer: Writer | None = None
        self._arrived: list[tuple[str, ForwardedRequests]] = []
        #: None stands for a closed link. It stays for the whole term, so that no late frame is accepted twice.
        self._links: dict[str, _Link | None] = {}
        #: The links that are owed a receipt, with their nodes.
        self._owed: dict[_Link, str] = {}
        node.peers.receive_beacons(FRAME, self._on_frame)
        node.subscribe(OPENING_TOPIC, self._on_opening)
        node.subscribe(FAILED_TOPIC, self._on_failed)
        node.on_pulse(self._close_stalled)
        if node.machine.has_state:
            self._on_opening(None)

    def accept(self, node: str, message: ForwardedRequests) -> None:
        """Takes requests for the current term. Call this only at the leader."""
        self._leads()
        self._arrived.append((node, message))
        self._node.add_turn_hook(self.on_turn)

    def _leads(self) -> bool:
        """Returns whether this node leads. Drops the state of an earlier term."""
        term = self._node.term if self._node.leads else 0
        if term != self._term:
            if self._writer is not None:
                self._writer.close()
            self._term, self._writer, self._arrived, self._links, self._owed = term, None, [], {}, {}
        return bool(term)

    def _on_opening(self, _: object) -> None:
        # The keys of an earlier leader's large commit must be reserved before the first command.
        if self._node.machine.inner.store.large is not None:
            self._node.add_turn_hook(self.on_turn)
            self.on_turn()

    def on_turn(self, _now_ms: int = 0) -> None:
        node = self._node
        if not self._leads():
            node.remove_turn_hook(self.on_turn)
            return
        while self._owed:
            link, peer = self._owed.popitem()
            node.peers.send_in_turn(peer, RECEIPT, pack_known(link.downlink.receipt))
            link.downlink.receipt.has_gap = False
        if self._writer is None:
            if not node.has_applied_term():
                return
            self._writer = Writer(self._context, self._views, self._stalls)
        arrived, self._arrived = self._arrived, []
        for peer, message in arrived:
            self._writer.accept(peer, message)
        if not self._writer.on_turn():
            node.remove_turn_hook(self.on_turn)

    def _on_failed(self, failure: FailedEvent) -> None:
        if self._writer is not None and self._node.leads and self._term == self._node.term:
            self._writer.on_failed(*failure)

    def _on_frame(self, peer: str, body: bytes) -> None:
        frame = unpack_frame(body)
        if not self._leads() or frame.term != self._term:
            return
        if frame.link not in self._links:
            self._links[frame.link] = _Link(Downlink(frame.link))
        link = self._links[frame.link]
        if link is None:
            return
        link.heard_ms, self._owed[link] = self._node.now_ms(), peer
        self._node.add_turn_hook(self.on_turn)
        self._node.wake()
        if (data := link.downlink.receive(frame)) is None:
            return
        message: ForwardedRequests = unpack_requests(data)
        requests = message.requests
        if requests and link.incomplete is not None and requests[0].number == link.incomplete.number:
            link.incomplete.extend(requests[0])
            requests[0], link.incomplete = link.incomplete, None
        if requests and requests[0].following is not Following.NOTHING:
            link.incomplete = requests[0]
        else:
            self._arrived.append((peer, message))

    def _close_stalled(self) -> None:
        if self._term and self._leads():
            since_ms = self._node.now_ms() - INCOMPLETE_MS_MAX
            for name, link in self._links.items():
                if link is not None and (link.downlink.parts or link.incomplete) and link.heard_ms < since_ms:
                    self._links[name] = None
