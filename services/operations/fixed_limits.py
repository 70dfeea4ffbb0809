"""Lists the bounded tables of the services whose limits cannot be set at run time.

`/admin/limits`, the metrics, `mufakat doctor` and the manual all show this list. The services enforce the limits.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

from mufakat_server.common.settings.config import Settings
from mufakat_server.services.base.api.watches import Watches
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.cancellations import PENDING_MAX
from mufakat_server.services.base.replicated.limits import WhenFull
from mufakat_server.services.cache.local import change_feed, coherence, filling, renewals, uses
from mufakat_server.services.cache.local.parts import local_cache
from mufakat_server.services.cache.replicated import uploads
from mufakat_server.services.cache.replicated.tables import (
    fill_leases,
    kept_replies,
    removals,
    scripts,
    sender_results,
)
from mufakat_server.services.lock.local import watching
from mufakat_server.services.lock.local.parts import local_locks
from mufakat_server.services.lock.local.recent_deadlocks import REMEMBERED_MAX
from mufakat_server.services.lock.replicated.limits import PERIODS_QUOTA
from mufakat_server.services.queue.local import waiting
from mufakat_server.services.queue.local.parts import local_queues
from mufakat_server.services.queue.replicated.model.limits import (
    CONSUMERS_MAX,
    EXCEPTION_BYTES_MAX,
    LABEL_BYTES_MAX,
    LABEL_BYTES_PER_QUEUE_MAX,
    LISTS_BYTES_MAX,
    QUEUES_PER_LIST_MAX,
)
from mufakat_server.services.queue.replicated.moves.state import MOVES_MAX, MOVES_PER_QUEUE_MAX
from mufakat_server.services.queue.replicated.schedules.state import SCHEDULES_BYTES_MAX, SCHEDULES_MAX
from mufakat_server.services.queue.replicated.sweeps.state import SWEEPS_MAX


class FixedLimit(NamedTuple):
    name: str
    #: A number, the name of a field of `Settings`, or a function of the service's state machine.
    size: int | str | Callable[[Any], int]
    when_full: WhenFull
    what: str
    #: Returns the usage. None if the limit applies per item, or if the table is always full.
    usage: Callable[[Any], int] | None = None
    #: Replaces `usage` for a table that is not replicated.
    local_usage: Callable[[NodeContext], int] | None = None

    def value(self, machine: Any, settings: Settings) -> int:
        if isinstance(self.size, str):
            return int(getattr(settings, self.size))
        return self.size if isinstance(self.size, int) else self.size(machine)

    def used(self, machine: Any, context: NodeContext) -> int | None:
        if self.local_usage is not None:
            return self.local_usage(context)
        return None if self.usage is None else self.usage(machine)


def _cancellations(usage: Callable[[NodeContext], int]) -> FixedLimit:
    what = "Requests of disconnected clients that one node has yet to cancel. Older ones end by their timeout."
    return FixedLimit("node_cancellations_max", PENDING_MAX, "forgets", what, local_usage=usage)


def _watchers(watches: Callable[[NodeContext], Watches]) -> tuple[FixedLimit, ...]:
    return (
        FixedLimit(
            "node_watchers_max", "watchers_max", "rejects", "Watchers at one node, set by `MUFAKAT_WATCHERS_MAX`.",
            local_usage=lambda context: watches(context).weight,
        ),
        FixedLimit(
            "node_watch_bytes_max", "watch_bytes_max", "evicts",
            "Bytes of the unread changes of all watchers at one node, set by `MUFAKAT_WATCH_BYTES_MAX`.",
            local_usage=lambda context: watches(context).unread_bytes,
        ),
    )  # fmt: skip


_LOCK = (
    FixedLimit(
        "period_bytes_max",
        lambda machine: int(machine.limits.in_force["bytes_max"] * PERIODS_QUOTA),
        "rejects",
        "Bytes of done periods, a quarter of `bytes_max`.",
        lambda machine: machine.period_bytes,
    ),
    *_watchers(lambda context: local_locks(context).watches.all),
    FixedLimit("node_watch_buffer_max", watching.BUFFERED_MAX, "evicts", "Unread changes of one watcher."),
    FixedLimit("node_deadlocks_max", REMEMBERED_MAX, "evicts", "Recent deadlocks that one node shows."),
    _cancellations(lambda context: local_locks(context).waits.cancelling),
)

_QUEUE = (
    FixedLimit(
        "schedules_max", SCHEDULES_MAX, "rejects", "Schedules.", lambda machine: len(machine.features.schedules)
    ),
    FixedLimit(
        "schedule_bytes_max", SCHEDULES_BYTES_MAX, "rejects",
        "Bytes of all schedules and their messages.", lambda machine: machine.features.schedules.bytes,
    ),
    FixedLimit(
        "label_bytes_max", LABEL_BYTES_MAX, "rejects",
        "Bytes of the labels and SQS attributes of all queues.", lambda machine: machine.store.label_bytes,
    ),
    FixedLimit("label_bytes_per_queue_max", LABEL_BYTES_PER_QUEUE_MAX, "rejects", "Bytes of one queue's labels."),
    FixedLimit(
        "exception_bytes_max", EXCEPTION_BYTES_MAX, "rejects",
        "Bytes of the exceptions of all queues: the name of the message group, and 250 more.",
        lambda machine: machine.store.dispatcher.usage.exception_bytes,
    ),
    FixedLimit(
        "moves_max", MOVES_MAX, "rejects",
        "Running moves. Finished moves are listed while there is space.",
        lambda machine: len([*machine.features.moves.running()]),
    ),
    FixedLimit("moves_per_queue_max", MOVES_PER_QUEUE_MAX, "evicts", "Moves that are listed for one queue."),
    FixedLimit(
        "sweeps_max", SWEEPS_MAX, "rejects",
        "Running purges, redrives and deletes. The same number of finished ones is remembered.",
        lambda machine: len(machine.features.sweeps.running),
    ),
    FixedLimit(
        "consumers_max", CONSUMERS_MAX, "forgets",
        "Names of consumers with messages in flight. A peek does not show further names.",
        lambda machine: len(machine.store.consumers),
    ),
    FixedLimit(
        "node_waiting_max", waiting.WAITING_MAX, "rejects",
        "Consumers that wait at one node.", local_usage=lambda context: local_queues(context).wait_lists.waiting,
    ),
    FixedLimit("queues_per_list_max", QUEUES_PER_LIST_MAX, "rejects", "Names in the `queues` of one request."),
    FixedLimit(
        "node_listed_queues_max", waiting.LISTED_NAMES_MAX, "rejects",
        "Names in the `queues` of all consumers at one node. Equal lists count once.",
        local_usage=lambda context: local_queues(context).wait_lists.listed_names,
    ),
    FixedLimit(
        "lists_bytes_max", LISTS_BYTES_MAX, "evicts",
        "Bytes of the recently used lists of `queues`. An evicted list is written to the log again.",
        lambda machine: machine.store.dispatcher.lists.bytes,
    ),
    _cancellations(lambda context: len(local_queues(context).undelivered)),
)  # fmt: skip

_CACHE = (
    FixedLimit(
        "pinned_lines_max", lambda machine: machine.store.protected_quota("lines_max"), "rejects",
        "Keys that the eviction policy protects: 7/8 of `lines_max`, or half under the policy `volatile-first`.",
        lambda machine: machine.store.protected_usage()[0],
    ),
    FixedLimit(
        "pinned_bytes_max",
        lambda machine: min(machine.store.protected_quota("bytes_max"), machine.store.bytes_max()), "rejects",
        "Bytes of keys that the eviction policy protects: the same share of `bytes_max`.",
        lambda machine: machine.store.protected_usage()[1],
    ),
    FixedLimit(
        "script_bytes_max", scripts.SCRIPTS_BYTES_MAX, "evicts",
        "Bytes of Lua scripts. A client gets `NOSCRIPT` for an evicted script, and sends it again.",
        lambda machine: machine.store.scripts.counted_bytes,
    ),
    FixedLimit(
        "invalidated_tags_max", fill_leases.INVALIDATED_MAX, "evicts",
        "Recent tag invalidations. A fill lease that is older than all of them cannot store a value with tags.",
    ),
    FixedLimit(
        "removals_max", 2 * removals.GENERATION_KEYS_MAX, "evicts",
        "Recently removed keys. A Redis transaction that needs an older removal is retried.",
    ),
    FixedLimit(
        "reply_bytes_max", kept_replies.REPLIES_BYTES_MAX, "evicts",
        "Replies to Redis writes that are kept for one node, in case a snapshot replaces their log entries.",
    ),
    FixedLimit(
        "upload_bytes_max", uploads.UPLOADS_BYTES_MAX, "rejects",
        "Bytes of the large writes that are being replicated in pieces.",
    ),
    FixedLimit(
        "commit_senders_max", sender_results.SENDERS_MAX, "evicts",
        "Senders of Redis writes whose last result is stored for a retry. Only data of log version 8 has them.",
    ),
    FixedLimit(
        "node_waiting_max", filling.WAITING_MAX, "rejects",
        "Reads that wait for a fill at one node.", local_usage=lambda context: local_cache(context).fills.waiting,
    ),
    FixedLimit(
        "node_renewals_max", renewals.OPEN_MAX, "rejects",
        "Open renewals of fill leases at one node.", local_usage=lambda context: local_cache(context).renewals.count,
    ),
    *_watchers(lambda context: local_cache(context).changes.watches),
    FixedLimit(
        "node_watch_history_max", change_feed.HISTORY_MAX, "evicts",
        "Changes from which a watch can resume. An older position gets a `gap` event.",
    ),
    FixedLimit(
        "node_watch_buffer_max", change_feed.BUFFER_MAX, "evicts",
        "Unread changes of one watcher. A slower watcher gets a `gap` event.",
    ),
    FixedLimit(
        "node_watch_characters_max", change_feed.KEY_CHARACTERS_MAX, "evicts",
        "Total length of the keys in the watch history, and in the changes that wait for their delivery to watchers.",
    ),
    FixedLimit(
        "node_removals_max", coherence.REMOVED_MAX, "evicts",
        "Removals that other nodes may not have seen yet. With more, a read of a missing key takes longer.",
    ),
    FixedLimit(
        "node_unreported_keys_max", uses.UNREPORTED_MAX, "evicts",
        "Keys whose reads this node has not reported for eviction yet. With more, the oldest reads do not count.",
    ),
    _cancellations(lambda context: local_cache(context).fills.owed),
)  # fmt: skip

FIXED_LIMITS = {"lock": _LOCK, "queue": _QUEUE, "cache": _CACHE}
