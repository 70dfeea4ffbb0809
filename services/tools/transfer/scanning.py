"""Reads all data of a running server with `SCAN` and `DUMP`, and notices signs of data that it could not read.

Hosted servers, proxies and other implementations lack some commands and parts of `INFO`. A missing reply never counts
as proof that there is no data.
"""

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any

from mufakat_server.common.clock import wall_us
from mufakat_server.services.protocols.redis.rdb.errors import RdbError, Unsupported
from mufakat_server.services.protocols.redis.rdb.files import Record, Skipped
from mufakat_server.services.protocols.redis.rdb.payloads import decode
from mufakat_server.services.tools.launcher.errors import ClusterError

from .gaps import Gap, Kind
from .link import Link, Rejected, Words
from .wording import counted

#: The number of keys per pipeline adapts, so that the server buffers about `PAGE_BYTES` of replies.
PAGE_KEYS_MIN, PAGE_KEYS_MAX, PAGE_BYTES = 4, 1_000, 4 << 20
#: A larger difference between the clocks of the source and of this host is reported.
SKEW_SECONDS_MAX = 5
#: By default, a primary pings its replicas every 10 s. A replica calls a silent link down only after 60 s.
PRIMARY_SILENCE_SECONDS_MAX = 15
#: Maximum number of databases that are tried if `INFO` lists none.
PROBED_DATABASES_MAX = 16_384
#: The replies of `PTTL` and `PEXPIRETIME` that are not times.
_NO_EXPIRY, _NO_KEY = -1, -2

#: A database number -> its counters in `INFO`.
_Keyspace = dict[int, dict[str, int]]


def info_of(link: Link, *section: bytes) -> dict[str, str]:
    lines = link.ask(b"INFO", *section).decode("utf-8", "replace").splitlines()
    return dict(line.split(":", 1) for line in lines if ":" in line)


def time_ms_of(link: Link) -> int | None:
    """Returns the Unix time of the server, or None if it rejects `TIME`."""
    reply = _optional(link, b"TIME")
    return None if reply is None else _time_ms(reply)


class Scan:
    """One pass over a server. The link must be new, because a server without `SELECT` is read in database 0."""

    def __init__(self, link: Link) -> None:
        self._link = link
        #: The reasons to believe that data is missing. The list is complete when `records` has ended.
        self.gaps: list[Gap] = []
        self.fraction = 0.0
        self._expiry_command = b"PTTL" if _optional(link, b"PEXPIRETIME", b"") is None else b"PEXPIRETIME"
        self._has_clock = time_ms_of(link) is not None

    def records(self) -> Iterator[Record | Skipped]:
        if self._has_functions():
            yield Skipped(0, None, "a library of functions")
        info, keyspace = info_of(self._link), self._keyspace()
        total = max(1, sum(each.get("keys", 0) for each in keyspace.values()))
        found, permanent = Counter[int](), Counter[int]()
        overdue = 0
        for database in self._selected_databases(sorted(keyspace)):
            for page in self._pages(database):
                past_ms = wall_us() // 1000 - 1000 * SKEW_SECONDS_MAX
                expiries_ms = [each.expires_at_ms for each in page if isinstance(each, Record) and each.expires_at_ms]
                permanent[database] += len(page) - len(expiries_ms)
                overdue += sum(each < past_ms for each in expiries_ms)
                found[database] += len(page)
                self.fraction = min(1.0, found.total() / total)
                yield from page
        if overdue:
            self._note(
                "expired-keys",
                f"The source serves {counted(overdue)} whose expiry has passed on this host. Such keys are not "
                "copied. Correct the clocks, then repeat the command.",
            )
        self._check_counts(info, keyspace, found, permanent)
        self._check_role()

    def _note(self, kind: Kind, text: str) -> None:
        self.gaps.append(Gap(kind, text))

    def _has_functions(self) -> bool:
        # `INFO` comes first, because a user who may only read keys cannot run `FUNCTION LIST`.
        if (count := info_of(self._link).get("number_of_libraries")) is not None:
            return count != "0"
        try:
            return bool(self._link.ask(b"FUNCTION", b"LIST"))
        except Rejected as error:
            # Any other error means that the server has no functions, like Redis 6.
            if error.code == "NOPERM":
                self._note(
                    "unread-data", "The source may have functions. To find out, add the ACL rule +function|list."
                )
            return False

    def _keyspace(self) -> _Keyspace:
        """Returns the counters of each database that `INFO` lists. Garnet lists them only if the section is named."""
        try:
            info = info_of(self._link, b"keyspace")
        except Rejected:
            info = info_of(self._link)
        return {
            int(name[2:]): {counter: int(number) for counter, number in re.findall(r"(\w+)=(\d+)", text)}
            for name, text in info.items()
            if re.fullmatch(r"db\d+", name)
        }

    def _selected_databases(self, listed: list[int]) -> Iterator[int]:
        """Yields the number of each database that may have keys, while the link is in that database."""
        yield 0
        if not listed:
            yield from self._probed_databases()
        for database in filter(None, listed):
            try:
                self._link.ask(b"SELECT", b"%d" % database)
            except Rejected as error:
                if error.code == "NOPERM":
                    raise
                raise ClusterError(
                    f"The source has keys in database {database}, but rejects SELECT. Import its RDB file instead."
                ) from error
            yield database

    def _probed_databases(self) -> Iterator[int]:
        if _optional(self._link, b"SELECT", b"%d" % PROBED_DATABASES_MAX) is not None:
            # Some servers accept every number and stay in one database, whose keys would be copied many times.
            self._note(
                "unread-data",
                f"INFO lists no database, and SELECT accepts even the number {PROBED_DATABASES_MAX:,}. "
                "Only database 0 was read. If other databases have keys, import an RDB file.",
            )
            return
        for database in range(1, PROBED_DATABASES_MAX):
            try:
                self._link.ask(b"SELECT", b"%d" % database)
            except Rejected as error:
                if error.code == "NOPERM":
                    self._note(
                        "unread-data",
                        f"INFO lists no database, and the user may not select database {database}. It may have keys. "
                        "To find out, add the ACL rule +select.",
                    )
                return
            yield database

    def _pages(self, database: int) -> Iterator[list[Record | Skipped]]:
        # `SCAN` may return a key twice.
        seen: set[bytes] = set()
        cursor, count = b"", PAGE_KEYS_MIN
        while cursor != b"0":
            cursor, keys = self._link.ask(b"SCAN", cursor or b"0", b"COUNT", b"%d" % count)
            keys = [key for key in dict.fromkeys(keys) if key not in seen]
            seen.update(keys)
            payloads, expiries_ms = self._dumps(keys)
            rows = zip(keys, payloads, expiries_ms, strict=True)
            # A key may have been removed since the scan.
            yield [_record(database, key, payload, ms) for key, payload, ms in rows if ms != _NO_KEY]
            size = sum(len(payload or b"") for payload in payloads)
            count = max(PAGE_KEYS_MIN, min(PAGE_KEYS_MAX, 2 * count, count * PAGE_BYTES // (size or 1)))

    def _dumps(self, keys: list[bytes]) -> tuple[list[bytes | None], list[int]]:
        """Returns the payloads of the keys, and their expiries as `PEXPIRETIME` would report them."""
        is_relative = self._expiry_command == b"PTTL"
        # Each key needs its own time, because a large `DUMP` delays the rest of a pipeline.
        clock = [(b"TIME",)] if is_relative and self._has_clock else []
        commands = [words for key in keys for words in ((b"DUMP", key), (self._expiry_command, key), *clock)]
        replies, step = self._ask_all(commands), 2 + len(clock)
        payloads, expiries_ms = replies[::step], replies[1::step]
        if not is_relative:
            return payloads, expiries_ms
        if clock:
            times_ms = [*map(_time_ms, replies[2::step])]
        else:
            # The clock of this host fits only a pipeline that no `DUMP` delays.
            expiries_ms = self._ask_all([(b"PTTL", key) for key in keys])
            times_ms = [wall_us() // 1000] * len(keys)
        return payloads, [ms if ms < 0 else now_ms + ms for ms, now_ms in zip(expiries_ms, times_ms, strict=True)]

    def _ask_all(self, commands: Sequence[Words]) -> list[Any]:
        self._link.send(commands)
        replies = [self._link.receive() for _ in commands]
        for reply in replies:
            if isinstance(reply, Rejected):
                raise reply
        return replies

    def _check_counts(
        self, first_info: dict[str, str], first: _Keyspace, found: Counter[int], permanent: Counter[int]
    ) -> None:
        """Compares the keys that were found with `INFO`. `first_info` and `first` were read before the scan."""
        last, info = self._keyspace(), info_of(self._link)
        # A primary frees the expired keys that `SCAN` meets. A replica hides them, but still counts them.
        writes = None if "master_link_status" in info else _writes_between(first_info, info)
        for database, counters in last.items():
            keys = counters.get("keys", 0)
            if permanent[database] < (expected := keys - counters.get("expires", 0)):
                claim, count = f"{counted(expected)} without an expiry", permanent[database]
            # `SCAN` must find only the keys that exist all the time, and each write may have added a key.
            elif writes is not None and found[database] < min(keys - writes, first.get(database, {}).get("keys", 0)):
                claim, count = counted(keys), found[database]
            else:
                continue
            self._note(
                "unread-data",
                f"INFO counts {claim} in database {database}, but SCAN found {count:,}. Stop all writers. If the "
                "source is a proxy, import the servers behind it.",
            )

    def _check_role(self) -> None:
        info = info_of(self._link)
        risk = "It may lack later writes. If the primary still exists, import it with --replace."
        if info.get("master_link_status", "up") != "up":
            self._note("stale-replica", f"The source is a replica without contact to its primary. {risk}")
        elif (seconds := int(info.get("master_last_io_seconds_ago", 0))) > PRIMARY_SILENCE_SECONDS_MAX:
            # The primary may be idle and send its pings rarely, or it may hang.
            self._note(
                "stale-replica", f"The source is a replica that last heard from its primary {seconds} s ago. {risk}"
            )
        if info.get("cluster_enabled") == "1":
            self._check_shards()

    def _check_shards(self) -> None:
        try:
            lines = self._link.ask(b"CLUSTER", b"INFO").split()
        except Rejected as error:
            is_denied = error.code == "NOPERM"
            remedy = "To find out, add the ACL rule +cluster|info." if is_denied else "Import each primary."
            self._note("shard", f"The source is part of a Redis Cluster that may have other shards. {remedy}")
            return
        # A node that has just started reports the size 1 in any cluster.
        if not {b"cluster_state:ok", b"cluster_size:1"} <= {*lines}:
            self._note(
                "shard", "The source has only the keys of its own slots in a Redis Cluster. Import each primary."
            )


def _writes_between(first: dict[str, str], last: dict[str, str]) -> int | None:
    """Returns the number of changes between two replies to `INFO`, or None if it is unknown.

    A save resets the counter. A server counts as idle if it has no changes since that save, or has no counter.
    """
    before, after = (int(each.get("rdb_changes_since_last_save", 0)) for each in (first, last))
    if after >= before and first.get("rdb_last_save_time") == last.get("rdb_last_save_time"):
        return after - before
    return None if after else 0


def _optional(link: Link, *words: bytes) -> Any:
    """Returns the reply to a command, or None if the server rejects it."""
    with suppress(Rejected):
        return link.ask(*words)
    return None


def _time_ms(reply: list[bytes]) -> int:
    return int(reply[0]) * 1000 + int(reply[1]) // 1000


def _record(database: int, key: bytes, payload: bytes | None, expiry_ms: int) -> Record | Skipped:
    if payload is None:
        return Skipped(database, key, "a value that DUMP does not return")
    try:
        return Record(database, key, decode(payload), None if expiry_ms == _NO_EXPIRY else expiry_ms)
    except Unsupported as error:
        return Skipped(database, key, error.reason)
    except RdbError as error:
        return Skipped(database, key, f"a value that cannot be read ({error.reason})")
