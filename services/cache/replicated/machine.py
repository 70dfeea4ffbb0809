"""Implements the cache's state machine, which applies commands deterministically.

A *line* is a key with its value. A command never sees an expired or invalidated line, and changes lines only through
the methods of the base class.
"""

import re
from collections.abc import Callable
from operator import itemgetter
from sys import intern
from typing import Any

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.command import Command

from .commands import (
    COMMANDS,
    Barrier,
    BeginLarge,
    ConditionalWrite,
    DecideLarge,
    Delete,
    Fill,
    FillMany,
    Incr,
    Invalidate,
    Joined,
    Offsets,
    Piece,
    Put,
    PutMany,
    RenewLeases,
    ReturnLeases,
    SetClocks,
    SetEviction,
    SetKeyEvents,
    SetSubscriptions,
    SettleLarge,
    StagePart,
    decode,
)
from .conditional_writes import ELEMENTS_PER_WORK, mismatch, version_of
from .directory import I, M
from .eviction_policies import EXPIRING, PERMANENT, PERMANENT_CATEGORIES, PLAIN, POLICIES_SINCE
from .expiry_and_invalidation import SWEPT_PER_ENTRY_MAX
from .large_commits import RESERVED, LargeCommitStore
from .line import Line, Written
from .store import LEASE_GRANTED_TOPIC, LEASE_RENEWED_TOPIC
from .subscriptions import SUBSCRIPTIONS_TOPIC

#: Range of the integers that `Incr` supports.
INTEGER_MIN = -(2**63)
INTEGER_MAX = 2**63 - 1

_UPLOAD_FAILED = {"ok": False, "reason": "overloaded", "detail": "Too many large writes are in progress; try again."}

_INTEGER = re.compile(rb"-?(0|[1-9][0-9]{0,18})")


class CacheMachine(LargeCommitStore):
    COMMANDS: tuple[type[Command], ...] = COMMANDS

    def __init__(self, **limits: int) -> None:
        super().__init__(**limits)
        self._handlers: dict[type, Callable[[ApplyContext, Any], dict[str, Any]]] = {
            Put: self._put,
            PutMany: self._put_many,
            ConditionalWrite: self._conditional_write_once,
            Fill: self._fill,
            FillMany: self._fill_many,
            Delete: self._delete,
            ReturnLeases: self._return_leases,
            RenewLeases: self._renew_leases,
            Incr: self._incr,
            Invalidate: self._invalidate_tag,
            Barrier: self._barrier,
            SetSubscriptions: self._set_subscriptions,
            SetClocks: self._set_clocks,
            BeginLarge: self._begin_large,
            StagePart: self._stage_part,
            DecideLarge: self._decide_large,
            SettleLarge: self._settle_large,
            Piece: self._piece,
            SetEviction: self._set_eviction,
            SetKeyEvents: self._set_key_events,
        }

    def apply(self, context: ApplyContext, command: Any) -> dict[str, Any]:
        """Applies one command and returns its result."""
        if self._uploads.by_name:
            self._uploads.expire(context.time_ms)
        if type(command) is Joined:
            data = self._uploads.take(command.name)
            return dict(_UPLOAD_FAILED) if data is None else self.apply(context, decode(data))
        self._sweep(context, command)
        if self.large is not None and self.must_wait(command, context.time_ms):
            return self._failed(context, dict(RESERVED))
        return self._handlers[type(command)](context, command)

    def can_batch(self, command: Any) -> bool:
        """Commands never share a log entry, because the version of a value is the index of its entry."""
        return False

    def to_store(self, answer: dict[str, Any]) -> dict[str, Any]:
        """Returns the part of a result to store for an idempotency key. The cache stores all of it."""
        return answer

    def repeat(self, context: ApplyContext, command: Any, kept: dict[str, Any]) -> dict[str, Any]:
        """Returns the stored result of a retried command."""
        if type(command) is Joined:
            self._uploads.by_name.pop(command.name, None)
        return kept

    def advance(self, context: ApplyContext, command: Any = None) -> None:
        """Advances cluster time and frees expired and invalidated lines. If `command` is given, frees only as many
        lines as applying that command would."""
        self._sweep(context, command)
        if self._uploads.by_name:
            self._uploads.expire(context.time_ms)

    # Writing

    def _piece(self, context: ApplyContext, command: Piece) -> dict[str, Any]:
        return {"ok": True} if self._uploads.add(command, context.time_ms) else dict(_UPLOAD_FAILED)

    def _put(self, context: ApplyContext, command: Put) -> dict[str, Any]:
        line = self._live(context, command.key)
        tags = tuple(command.tags)
        if command.lease is not None and not self._may_fill(context, command.key, command.lease, tags):
            return _lease_lost(command.key, line)
        if command.if_version is not None and command.if_version != version_of(line):
            return mismatch(command.key, line)
        expires_at = None if command.ttl_ms is None else self._time_ms + command.ttl_ms
        category = PLAIN if expires_at is None else EXPIRING
        written = Written(command.key, command.value, tags, expires_at, None, category, False)
        if refusal := self._refusal(context, (command.key,), (written,)):
            return refusal
        # A fill only caches existing data, so the values that depend on the key stay valid.
        if (self._tags.may_have_key_tags or self._fill_leases.announced) and command.lease is None:
            self._invalidate_key_tags(context, [command.key])
        self._write(context, (written,), command.node)
        if self._is_over():
            self._make_room(context)
        return {"ok": True, "version": context.index, "state": M}

    def _put_many(self, context: ApplyContext, command: PutMany) -> dict[str, Any]:
        items = sorted(command.items, key=itemgetter(0))
        written = []
        for item in items:
            line = self._live(context, item[0])
            if item[3] is not None and item[3] != version_of(line):
                return mismatch(item[0], line)
            tags = tuple(item[4]) if len(item) > 4 else ()
            expires_at, category = (None, PLAIN) if item[2] is None else (self._time_ms + item[2], EXPIRING)
            written.append(Written(item[0], item[1], tags, expires_at, None, category, False))
        if refusal := self._refusal(context, map(itemgetter(0), items), written):
            return refusal
        if self._tags.may_have_key_tags or self._fill_leases.announced:
            self._invalidate_key_tags(context, [item[0] for item in items])
        self._write(context, written, command.node)
        if self._is_over():
            self._make_room(context)
        return {"ok": True, "version": context.index, "state": M}

    def _incr(self, context: ApplyContext, command: Incr) -> dict[str, Any]:
        line = self._live(context, command.key)
        value = b"0" if line is None else line.value
        if not (isinstance(value, bytes) and _INTEGER.fullmatch(value) and INTEGER_MIN <= int(value) <= INTEGER_MAX):
            return {"ok": False, "reason": "not_an_integer", "key": command.key, "version": version_of(line)}
        number = int(value) + command.by
        if not INTEGER_MIN <= number <= INTEGER_MAX:
            return {"ok": False, "reason": "out_of_range", "key": command.key, "value": int(value)}
        expires_at, date_ms, tags = (None, None, ()) if line is None else (*self._expiry_of(line), line.tags)
        ttl_ms = command.initial_ttl_ms if command.ttl_ms is None and line is None else command.ttl_ms
        if ttl_ms is not None:
            expires_at, date_ms = self._time_ms + ttl_ms, None
        is_permanent = line is not None and line.category in PERMANENT_CATEGORIES
        category = EXPIRING if expires_at is not None else PERMANENT if is_permanent else PLAIN
        written = Written(command.key, b"%d" % number, tags, expires_at, date_ms, category, False)
        if refusal := self._refusal(context, (command.key,), (written,)):
            return refusal
        if self._tags.may_have_key_tags or self._fill_leases.announced:
            self._invalidate_key_tags(context, [command.key])
        self._write(context, (written,), command.node)
        if self._is_over():
            self._make_room(context)
        return {"ok": True, "value": number, "version": context.index, "state": M}

    def _set_clocks(self, context: ApplyContext, command: SetClocks) -> dict[str, Any]:
        self.outages_ms += command.outage_ms
        self.offsets = {each[0]: Offsets(*each[1:]) for each in command.offsets}
        if command.outage_ms:
            # Lines that the large commit has read may have expired before its time.
            self._discard_undecided()
            self._sweep_expired(context, SWEPT_PER_ENTRY_MAX)
        return {"ok": True}

    def _set_subscriptions(self, context: ApplyContext, command: SetSubscriptions) -> dict[str, Any]:
        context.spend(len(command.items) // ELEMENTS_PER_WORK)
        self.subscriptions.set(context.index, command.node, command.items)
        context.events.append((SUBSCRIPTIONS_TOPIC, command))
        return {"ok": True}

    def _set_key_events(self, context: ApplyContext, command: SetKeyEvents) -> dict[str, Any]:
        self.key_events = command.flags
        return {"ok": True}

    # Removing

    def _delete(self, context: ApplyContext, command: Delete) -> dict[str, Any]:
        line = self._live(context, command.key)
        if command.lease is not None and not self._may_fill(context, command.key, command.lease, ()):
            return _lease_lost(command.key, line)
        if command.if_version is not None and command.if_version != version_of(line):
            return mismatch(command.key, line)
        is_found = line is not None
        if (self._tags.may_have_key_tags or self._fill_leases.announced) and command.lease is None:
            is_found |= bool(self._invalidate_key_tags(context, deleted=[command.key]))
            line = self._row(command.key)
        self._end_lease(context, command.key)
        if line is not None:
            self._drop(context, line, "delete")
        return {"ok": True, "deleted": is_found}

    def _invalidate_tag(self, context: ApplyContext, command: Invalidate) -> dict[str, Any]:
        return {"ok": True, "invalidated": self._invalidate(context, command.tag, exact=command.exact)}

    # Reading

    def _barrier(self, context: ApplyContext, command: Barrier) -> dict[str, Any]:
        self._await_holders(context)
        # An undecided large commit may still extend the life of a line that has expired since it began.
        time_ms = self.large.progress.time_ms if self.large is not None and self._is_frozen else context.time_ms
        return {"ok": True, "time_ms": time_ms}

    def _fill(self, context: ApplyContext, command: Fill) -> dict[str, Any]:
        answer = self._filled(context, command.key, command.node)
        if command.lease_ms and not answer["hit"]:
            return self._lease(context, command, answer)
        return answer

    def _fill_many(self, context: ApplyContext, command: FillMany) -> dict[str, Any]:
        keys = sorted(set(command.keys))
        context.spend(len(keys))
        return {"ok": True, "items": {key: self._filled(context, key, command.node) for key in keys}}

    def _filled(self, context: ApplyContext, key: str, node: str) -> dict[str, Any]:
        line = self._live(context, key)
        if line is None:
            return {"hit": False, "val": None, "state": I}
        line = self._touch(context, line, node)
        state = line.directory.state_of(node)
        return {"hit": True, "val": line.value, "state": state, "version": line.version, "source": "fill"}

    def _lease(self, context: ApplyContext, command: Fill, absent: dict[str, Any]) -> dict[str, Any]:
        """Grants the fill lease of a missing key: the right to compute its value. If another caller has the lease,
        the result has `filling` instead. A caller that already has the lease gets it again."""
        leases = self._fill_leases
        asker, claim = intern(command.asker), command.claim or ""
        lease = leases.of(command.key, context.time_ms)
        if lease is None:
            self._end_lease(context, command.key)
            leases_max = self._limit["fill_leases_max"]
            if len(leases) + (leases.extra_weight if context.version >= POLICIES_SINCE else 0) >= leases_max:
                return {"ok": False, "reason": "quota", "limit": "fill_leases_max", "limit_value": leases_max}
            lease = leases.take(command.key, context.index, context.time_ms, command.lease_ms, asker, claim)
        elif not lease.belongs_to(asker, claim):
            return {**absent, "filling": True, "lease_expires_ms": lease.expires_at}
        elif command.claim is not None:
            grant = leases.grant_again(lease, context.index, asker, beside=command.beside)
            if grant is None:
                return {**absent, "filling": True, "lease_expires_ms": lease.expires_at}
            lease = grant
        context.events.append((LEASE_GRANTED_TOPIC, lease))
        answer = {**absent, "lease": lease.token, "lease_expires_ms": lease.expires_at}
        if claim and lease.told != lease.token:
            answer["replayed"] = True
        return answer

    def _return_leases(self, context: ApplyContext, command: ReturnLeases) -> dict[str, Any]:
        for key, token, grant in command.leases:
            lease = self._fill_leases.of(key, context.time_ms)
            if lease is not None and lease.token == token and self._fill_leases.remove_grant(lease, grant):
                self._end_lease(context, key)
        return {"ok": True}

    def _renew_leases(self, context: ApplyContext, command: RenewLeases) -> dict[str, Any]:
        for key, token in command.leases:
            lease = self._fill_leases.of(key, context.time_ms)
            if lease is not None and lease.token == token:
                self._fill_leases.renew(lease, context.time_ms, command.ttl_ms)
                context.events.append((LEASE_RENEWED_TOPIC, key))
        return {"ok": True}

    def _may_fill(self, context: ApplyContext, key: str, token: int, tags: tuple[str, ...]) -> bool:
        """Returns whether the fill lease `token` permits a write with these tags.

        If a tag was invalidated since the lease was granted, the computed value may be stale. The lease then ends.
        """
        if self._fill_leases.may_fill(key, token, tags, context.time_ms):
            return True
        if self.lease_token(key) == token:
            self._end_lease(context, key)
        return False


def _lease_lost(key: str, line: Line | None) -> dict[str, Any]:
    return {"ok": False, "reason": "lease_lost", "key": key, "version": version_of(line)}
