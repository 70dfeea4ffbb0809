"""History of the cache clients. `cache_clients` and `watchers` record it, and `cache_checker` checks it.

All times are microseconds of true simulated time, without clock drift.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from typing import Literal

#: The kind of an operation on one key:
#:
#:     read      get the value
#:     write     set the value unconditionally
#:     swap      set or delete the value if the key has the expected value
#:     fill      set the value under a fill lease (the right to compute a missing value)
#:     remove    delete the value
#:     incr      add one
Kind = Literal["read", "write", "swap", "fill", "remove", "incr"]

#: The outcome of an operation:
#:
#:     unknown     it may have taken effect, or may take effect later
#:     done        it took effect at one moment between request and response
#:     refused     its condition failed at one moment between request and response
#:     not done    it never takes effect
CacheOutcome = Literal["unknown", "done", "refused", "not done"]

#: A key gets a new name after this many uses, which keeps the history of each key short.
USES_MAX = 40


@dataclass(slots=True)
class CacheOperation:
    """One operation of a client on one key, with its outcome."""

    client: str
    kind: Kind
    key: str
    asked_us: int
    #: The value written or read. None means that the key is absent.
    value: str | int | None = None
    #: The value that a swap expects.
    expects: str | int | None = None
    #: The lease token of a fill.
    lease: int = 0
    ttl_s: float | None = None
    fate: CacheOutcome = "unknown"
    told_us: int | None = None
    #: The version written or read, or the current version if the operation was rejected. 0 means that the key is
    #: absent. None means that the response had no version.
    version: int | None = 0
    #: For a removal: True if the key existed, None if the response did not report this.
    found: bool | None = None
    #: The node marked the value as possibly stale.
    is_stale: bool = False

    @property
    def writes(self) -> bool:
        return self.kind not in ("read", "remove") and not (self.kind == "swap" and self.value is None)

    def may_come_before(self, at_us: int) -> bool:
        """Returns True if the operation may have been executed at or before `at_us`."""
        return self.fate != "not done" and self.asked_us <= at_us

    def may_come_after(self, at_us: int) -> bool:
        """Returns True if the operation may have been executed at or after `at_us`."""
        return self.fate != "not done" and (self.told_us is None or self.told_us >= at_us)


@dataclass(slots=True)
class Lease:
    """A fill lease that a client received."""

    key: str
    client: str
    token: int
    asked_us: int
    told_us: int
    #: The lease lasts at least this long after it was granted.
    length_s: float
    #: True if this request created the lease. Otherwise an earlier request at the same node may have created it.
    is_own: bool = True


@dataclass(slots=True)
class WatchEvent:
    """One event that a watcher received."""

    #: `ready`, `gap`, `end`, the cause of a change, or `lost` if the watcher reconnects without a position.
    name: str
    at_us: int
    #: Log index, and number of the change within that entry.
    position: tuple[int, int] = (0, 0)
    key: str = ""
    version: int = 0
    previous_version: int = 0
    reason: str = ""


@dataclass(slots=True)
class Watch:
    """The events that one watcher received over all its connections."""

    name: str
    prefix: str
    told: list[WatchEvent] = field(default_factory=list)
    #: The latest version received for each key since the last gap. 0 means that the key is absent.
    last: dict[str, int] = field(default_factory=dict)
    #: True while the watcher is connected and the node has confirmed the watch.
    is_current: bool = False


class Record:
    def __init__(self) -> None:
        self.deeds: list[CacheOperation] = []
        self.leases: list[Lease] = []
        self.watches: list[Watch] = []
        #: Number of uses by base name (the key without its generation suffix).
        self._uses: Counter[str] = Counter()

    def key(self, name: str) -> str:
        """Returns the current key for a base name, and counts one use."""
        self._uses[name] += 1
        return f"{name}.{self._uses[name] // USES_MAX}"

    def keys(self, prefix: str) -> list[str]:
        """Returns the keys of all generations of the base names that start with `prefix`."""
        return [
            f"{name}.{generation}"
            for name, uses in self._uses.items()
            if name.startswith(prefix)
            for generation in range(uses // USES_MAX + 1)
        ]
