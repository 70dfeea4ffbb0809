"""Derives the names of batches and the keys of members. Each attempt of a job must derive the same ones."""

import asyncio
from collections import Counter, deque
from collections.abc import Mapping, Set
from hashlib import sha256
from secrets import token_hex
from threading import current_thread
from typing import Any
from weakref import WeakKeyDictionary

import msgspec

from .._client.base import ClientBase
from .._values.conversion import SCALARS
from .._values.encoding import encode, is_model
from .._values.fields import fields_of
from ..messages import Message

#: The default limit of a name in the cluster.
NAME_BYTES_MAX = 256
#: A key has 128 bits of the hash.
DIGEST_DIGITS = 32


class MemberKeys:
    """Gives each member a key from its queue, its payload, and the number of equal members before it.

    Only equal members share a counter. So the order of the sends may differ between attempts. Senders with
    different `scope` get different keys.
    """

    def __init__(self, scope: str = "") -> None:
        self._scope = scope
        self._seen: Counter[str] = Counter()

    def next(self, queue: str, payload: Any) -> str:
        digest = sha256(encode((self._scope, queue)) + _stable_form(payload)).hexdigest()[:DIGEST_DIGITS]
        self._seen[digest] += 1
        return f"{digest}-{self._seen[digest]}"


def _stable_form(value: Any) -> bytes:
    """Like `encode`, but independent of the order of sets and dicts, which may differ between processes."""
    kind: Any = type(value)
    if kind in SCALARS:
        return encode(value)
    if isinstance(value, Mapping):
        return b"{%b}" % b",".join(sorted([_stable_form(pair) for pair in value.items()]))
    if isinstance(value, Set):
        return b"[%b]" % b",".join(sorted(map(_stable_form, value)))
    if isinstance(value, list | tuple | deque):
        return b"[%b]" % b",".join(map(_stable_form, value))
    if is_model(kind):
        try:
            return _stable_form(value.model_dump(round_trip=True))
        except TypeError:
            # Only pydantic can encode one of its fields.
            return _stable_form(msgspec.json.decode(encode(value)))
    if (fields := fields_of(kind)) is None:
        return encode(value)
    parts = {each.name: part for each in fields if (part := getattr(value, each.name, None)) is not msgspec.UNSET}
    return _stable_form((kind.__name__, parts))


class _Attempt:
    """The names and keys that one delivery has used."""

    def __init__(self) -> None:
        self.batches = 0
        #: The task or thread that has opened the unnamed batches.
        self.opener: object = None
        #: By the name of an existing batch. Other jobs may add equal members to it.
        self.keys: dict[str, MemberKeys] = {}


_attempts: WeakKeyDictionary[Message[Any], _Attempt] = WeakKeyDictionary()


def name_in(job: Message[Any], client: ClientBase) -> str:
    """Returns the name of the job's next batch. Raises `RuntimeError` if it could belong to another batch."""
    if client.unbound_calls.nodes.given.isdisjoint(job._addresses):
        raise RuntimeError(
            "This job may come from another cluster than its batch, because their clients share no address. Ids "
            "repeat across clusters, so give the batch a `name` that is unique and the same in every attempt."
        )
    attempt = _attempts.setdefault(job, _Attempt())
    opener = asyncio.current_task() if asyncio._get_running_loop() else current_thread()
    if attempt.opener not in (None, opener):
        raise RuntimeError(
            "This job opens batches in several tasks or threads, so a retry could confuse them. Give each a `name` "
            "that is the same in every attempt, for example with the id of the job's message."
        )
    attempt.opener = opener
    attempt.batches += 1
    return _joined(job.queue, f":batch:{job.id}:{attempt.batches}")


def new_name(start: str) -> str:
    return _joined(start, f":batch:{token_hex(16)}")


def _joined(start: str, unique: str) -> str:
    """The start makes the prefixes of a token apply. It may be cut, because the rest is unique."""
    return start.encode()[: NAME_BYTES_MAX - len(unique)].decode(errors="ignore") + unique


def keys_for_adding(job: Message[Any] | None, batch: str) -> MemberKeys:
    """Returns the keys for members that are added outside the block that has opened their batch."""
    if job is None:
        return MemberKeys(token_hex(16))
    return _attempts.setdefault(job, _Attempt()).keys.setdefault(batch, MemberKeys(job.id))
