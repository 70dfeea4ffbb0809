"""Tokens that bind a request to what its sender has read. A read returns them, and the state machine checks them.

A *mark* is a moment in the life of the Raft group. From log version `MARKS_SINCE` on, a message gets the next *stamp*
whenever it changes its queue, or enters a state other than in flight. So a message has stayed in its state since a
mark if both its id and its stamp are older. A serial (`sweeps.scope`) would serve too, but would use up an id.

A *version* is a hash of settings or of a schedule. It omits default values, so all releases compute the same one.
"""

import re
from hashlib import blake2b
from typing import Annotated, Literal, NamedTuple

from msgspec import UNSET, Meta, Struct, UnsetType
from msgspec.structs import asdict

from mufakat_server.common.api_error import bad_request
from mufakat_server.common.wire import pack_large
from mufakat_server.services.base.api.answers import NotDone

from ..delivery.views import NO_EXCEPTION, exception_of
from ..replicated.state import PLAIN, Queue
from ..replicated.store import QueueStore

_MARK = re.compile(r"^([0-9]{1,18})\.([0-9]{1,18})\.([0-9]{1,18})$")

#: Null is invalid in both, so that a client's missing value does not drop the precondition.
AsOf = Annotated[
    Annotated[str, Meta(extra_json_schema={"pattern": _MARK.pattern})] | UnsetType,
    Meta(description="the `mark` of an earlier `queue.stats`; spares later messages"),
]
Version = Annotated[str, Meta(min_length=1, max_length=64)]


class Changed(NotDone, kw_only=True):
    """The state differs from what `as_of` or `if_version` names. Nothing was changed; read it again."""

    reason: Literal["changed"]


class Mark(NamedTuple):
    #: The next unused message id. 0 in a mark from before `MARKS_SINCE`, so that each request with it fails.
    before_id: int
    #: The receipt of the next delivery.
    before_receipt: int
    last_stamp: int


def mark_of(store: QueueStore) -> str:
    return f"{store.next_id}.{store.next_receipt}.{store.last_stamp}"


def parse_mark(text: str | UnsetType) -> tuple[int, ...]:
    """Returns the fields of a `Mark`, or nothing if the request has none. Raises ApiError 400 if it is invalid."""
    if text is UNSET:
        return ()
    if (found := _MARK.fullmatch(text)) is None:
        raise bad_request("The field `as_of` must be the `mark` of an earlier `queue.stats`.")
    return tuple(map(int, found.groups()))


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
