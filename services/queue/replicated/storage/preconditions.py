"""Tokens that bind a request to what its sender has read. A read returns them, and the state machine checks them.

A *mark* is a moment in the life of the Raft group. From log version `MARKS_SINCE` on, a message gets the next *stamp*
whenever it changes its queue, or enters a state other than in flight. So a message has stayed in its state since a
mark if both its id and its stamp are older. A serial (`cutoffs`) would serve too, but would use up an id.

A *version* is a hash of settings or of a schedule. It omits default values, so all releases compute the same one.
"""

from hashlib import blake2b
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import asdict

from mufakat_server.common.wire import pack_large

from ..delivery.views import NO_EXCEPTION, exception_of
from ..indexes.queue import Queue
from ..model.settings import PLAIN
from .store import QueueStore


class Mark(NamedTuple):
    #: The next unused message id. 0 in a mark from before `MARKS_SINCE`, so that each request with it fails.
    before_id: int
    #: The receipt of the next delivery.
    before_receipt: int
    last_stamp: int


def mark_of(store: QueueStore) -> str:
    return f"{store.next_id}.{store.next_receipt}.{store.last_stamp}"


def is_past(store: QueueStore, mark: Mark) -> bool:
    """Returns True if a read of this group can have returned the mark, and if its messages can be told apart."""
    return 0 < mark.before_id <= store.next_id and mark.last_stamp <= store.last_stamp


def settings_version(queue: Queue | None, group: str = "") -> str:
    """Returns the version of a queue's settings, or of the exception of one message group."""
    if queue is None:
        return "none"
    return _hash(exception_of(queue, group), NO_EXCEPTION) if group else _hash(queue.settings, PLAIN)


def _hash(settings: Struct, defaults: Struct) -> str:
    chosen = {name: value for name, value in asdict(settings).items() if value != getattr(defaults, name)}
    return blake2b(pack_large(chosen), digest_size=16).hexdigest()
