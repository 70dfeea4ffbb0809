"""Defines the format of a recording, including the results that are compared for each entry.

This module must not import product code, because it also runs with the code of earlier releases.
"""

import lzma
from hashlib import blake2b
from pathlib import Path
from typing import Any

from msgspec import Struct, msgpack

FOLDER = Path(__file__).parent
#: The topic of the event that carries the result of a waiting lock request.
LATE_ANSWER_TOPIC = "lock.told"
#: The topic of the event that carries the messages for Redis subscribers, including key events.
MESSAGES_TOPIC = "cache.messages"


class Result(Struct, array_like=True):
    """The effect of one entry."""

    #: A list for several commands, or None for no command. `detail` is omitted, because its wording may change.
    answer: Any
    #: `[waiter, answer]` for each waiting lock request that the entry decided.
    late_answers: list[Any]
    #: Digest of the snapshot after the entry. None if the entry is not checked.
    state: bytes | None
    #: Digest of the messages that the entry published. None if they are not checked.
    published: bytes | None = None


class Entry(Struct, array_like=True):
    time_ms: int
    #: None if the entry only advances the time.
    command: bytes | None
    result: Result


class Log(Struct):
    name: str
    #: The log version before the first entry.
    begins: int
    entries: list[Entry]
    #: The chunks of a snapshot, by the index of its last entry. The first entry has index 1.
    snapshots: dict[int, list[bytes]]


class Recording(Struct):
    #: The highest log version that the release supports.
    known: int
    #: The field names of each command of the release, by `OP`.
    fields: dict[str, list[str]]
    logs: list[Log]


def path_of(release: str, group: str, folder: Path = FOLDER) -> Path:
    return folder / f"{release}-{group}.msgpack.xz"


def write(path: Path, recording: Recording) -> None:
    """Raises FileExistsError instead of replacing a recording."""
    with path.open("xb") as file:
        file.write(lzma.compress(msgpack.encode(recording), preset=6 | lzma.PRESET_EXTREME))


def read(path: Path) -> Recording:
    return msgpack.decode(lzma.decompress(path.read_bytes()), type=Recording)


def apply(
    group: str, machine: Any, context: Any, command: bytes | None, *, with_state: bool, with_messages: bool = True
) -> Result:
    """Applies one entry to the `ReplicatedMachine` of any release."""
    answer = machine.advance(context) if command is None else machine.apply(context, command)
    late = [[body.waiter, _comparable(body.answer)] for topic, body in context.events if topic == LATE_ANSWER_TOPIC]
    messages = [each for topic, body in context.events if topic == MESSAGES_TOPIC for each in body]
    published = _digest(msgpack.encode(messages)) if with_messages else None
    return Result(_comparable(answer), late, state_digest(group, machine) if with_state else None, published)


def state_digest(group: str, machine: Any) -> bytes:
    """Returns a digest of the exact bytes of all snapshot rows. Chunk boundaries do not affect it."""
    items = (item for chunk in machine.snapshot() for item in msgpack.decode(chunk))
    # A list holds a part of a split row.
    rows = [item[0] if isinstance(item, list) else item for item in items]
    if group == "cache":
        # Each cache line stores when it was last used, so the row order does not matter.
        rows.sort()
    return _digest(b"".join(rows))


def _digest(data: bytes) -> bytes:
    """Two bytes keep the files small. They are enough, because a wrong rule affects many entries."""
    return blake2b(data, digest_size=2).digest()


def _comparable(answer: Any) -> Any:
    """Returns the result in the form that a recording has: without `detail`, and with lists instead of tuples."""
    if isinstance(answer, list):
        return [_comparable(each) for each in answer]
    if answer is None:
        return None
    fields = {name: value for name, value in answer.items() if name != "detail"}
    return msgpack.decode(msgpack.encode(_without_trees(fields)))


def _without_trees(value: Any) -> Any:
    """Replaces each Redis collection with its kind and elements, because a restore changes the shape of its tree."""
    if isinstance(value, dict):
        return {name: _without_trees(each) for name, each in value.items()}
    return [value.kind, *value.read(0, value.count)] if type(value).__name__ == "Collection" else value


def with_tuples(value: Any) -> Any:
    """Converts lists to tuples, as in a node's commands. An empty list would not equal a field's default."""
    return tuple(map(with_tuples, value)) if isinstance(value, list | tuple) else value
