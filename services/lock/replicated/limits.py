"""Defines the limits of the lock state machine.

A hold is one grant of a key to an owner. A waiter is an owner's entry in the wait list of a key. Every number here
affects results, so it must be equal on all nodes of the group. The values in `LIMITS` are replicated and can be
changed at run time (see `services.base.replicated.limits`). The constants must never change.
"""

from mufakat_server.services.base.replicated.limits import Limit, text_bytes

from .records import Hold, Waiter

#: Measured memory use of a hold with a ttl, without its strings: the record, lock, expiry and index entries.
HOLD_OVERHEAD_BYTES = 512
#: Measured memory use of one entry in a wait list.
WAITER_OVERHEAD_BYTES = 640
#: Measured memory use of a client request that waits, or that got the lock but whose client may not know that yet.
LISTENER_OVERHEAD_BYTES = 240

LIMITS = (
    Limit(
        "holds_max", 1_000_000, 1, 100_000_000,
        "Holds of all locks. Each shared holder counts separately.",
    ),
    Limit(
        "holders_per_key_max", 10_000, 1, 1_000_000,
        "Shared holders of one key. Applies only to requests that are granted without waiting.",
    ),
    Limit(
        "waiters_per_key_max", 10_000, 0, 1_000_000,
        "Waiters for one key.",
    ),
    Limit(
        "waiters_max", 100_000, 0, 10_000_000,
        "Waiters for all keys together.",
    ),
    Limit(
        "listeners_max", 16, 1, 1_000,
        "Waiting requests of one owner for one key.",
    ),
    Limit(
        "bytes_max", 512 << 20, 1 << 20, 1 << 40,
        "Bytes of all lock state: the names and values, plus 512 per hold, 640 per waiter, 240 per request, 320 for "
        "a lock's last done period and 160 for each earlier one.",
    ),
)  # fmt: skip
#: Maximum number of locks that one request can acquire together.
LOCKS_MAX = 32
#: A job can run once per *period*, such as a day. A record per key stores the last finished periods. When these
#: records exceed this fraction of `bytes_max`, a request with a `period` is rejected if its key has no record yet.
#: The number of periods in a record then stops growing, so that the records leave room for holds.
PERIODS_QUOTA = 1 / 4


def hold_bytes(hold: Hold) -> int:
    key, owner = hold.key, hold.owner
    if key.isascii() and owner.isascii():
        size = HOLD_OVERHEAD_BYTES + len(key) + len(owner)
    else:
        size = HOLD_OVERHEAD_BYTES + text_bytes(key) + text_bytes(owner)
    if hold.period:
        size += text_bytes(hold.period)
    if hold.value:
        size += text_bytes(hold.value)
    if hold.unheard:
        size += sum(LISTENER_OVERHEAD_BYTES + len(id) for id in hold.unheard)
    return size


def waiter_bytes(waiter: Waiter) -> int:
    size = WAITER_OVERHEAD_BYTES + text_bytes(waiter.key) + text_bytes(waiter.owner) + text_bytes(waiter.period)
    if waiter.value:
        size += text_bytes(waiter.value)
    if waiter.also:
        size += sum(WAITER_OVERHEAD_BYTES + text_bytes(key) for key, _ in waiter.also)
    return size + sum(LISTENER_OVERHEAD_BYTES + len(listener.id) for listener in waiter.listeners)
