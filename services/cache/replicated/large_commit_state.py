"""Holds the state of the large commit that is in progress (`services.cache.replicated.large_commits`).

Each of its snapshot rows starts with "large" and one of these tables:

    "head", ...                   the fields of `Progress`
    "name", key                   "tag", name                   "replies", bytes
    "message", ...                "removed", key, how
    "elements", keys, values      part of the collection in the next "written" row, or else of `unfinished`
    "written", ...                the fields of `Written`; the value of a collection is the name of its type
"""

from collections import deque
from collections.abc import Iterator
from copy import deepcopy
from sys import intern
from typing import Any

from msgspec import Struct, convert, field
from msgspec.structs import astuple

from .admission import Growth
from .collection import Collection
from .commands import Message
from .line import Removed, Written


class Progress(Struct, array_like=True):
    node: str
    #: The cluster time that the commit's command sees, and the total duration of the outages up to then.
    time_ms: int
    outages_ms: int
    parts: int = 0
    #: The effect of the changes that are not in the store yet.
    growth: Growth = field(default_factory=Growth)
    is_decided: bool = False
    seen_index: int = 0

    def row(self) -> list[Any]:
        growth = [self.growth.written.stored(), self.growth.freed.stored(), self.growth.new_tags]
        return [growth if each is self.growth else each for each in astuple(self)]

    @classmethod
    def of_row(cls, row: list[Any]) -> Progress:
        progress = convert(row, cls)
        progress.growth.written.complete()
        progress.growth.freed.complete()
        return progress


class LargeCommitState(Struct):
    progress: Progress
    #: The keys that the commit has read, until it is decided.
    names: dict[str, None] = {}
    #: The `tag_name` of each tag of the lines that it has read or written.
    tags: dict[str, None] = {}
    #: The changes that are not in the store yet.
    changes: dict[str, Written | Removed] = {}
    messages: deque[Message] = field(default_factory=deque)
    replies: list[bytes] = []
    #: The collection that the next part continues.
    unfinished: Collection = Collection("")

    def has(self, name: str) -> bool:
        return name in self.changes or name in self.names or name in self.tags

    def rows(self) -> Iterator[list[Any]]:
        """Copies the state now, and returns an iterator that builds the rows."""
        tables = (self.names.copy(), self.tags.copy(), self.changes.copy(), self.messages.copy(), self.replies.copy())
        copy = LargeCommitState(deepcopy(self.progress), *tables, self.unfinished)
        return (["large", *row] for row in copy._rows())

    def _rows(self) -> Iterator[tuple[Any, ...]]:
        yield "head", *self.progress.row()
        for table, items in (("name", self.names), ("tag", self.tags), ("replies", self.replies)):
            yield from ((table, item) for item in items)
        yield from (("message", *message) for message in self.messages)
        for change in self.changes.values():
            key, value, *rest = astuple(change)
            if isinstance(value, Collection):
                yield from (("elements", *page) for page in value.rows())
                value = value.kind
            yield "written" if isinstance(change, Written) else "removed", key, value, *rest
        yield from (("elements", *page) for page in self.unfinished.rows())

    def restore_row(self, table: str, *row: Any) -> None:
        if table in ("name", "tag"):
            (self.names if table == "name" else self.tags)[row[0]] = None
        elif table == "replies":
            self.replies.append(row[0])
        elif table == "message":
            self.messages.append(row)
        elif table == "removed":
            self.changes[row[0]] = Removed(*row)
        elif table == "elements":
            self.unfinished = self.unfinished.splice(self.unfinished.count, self.unfinished.count, *row)
        else:
            key, value, tags, *rest = row
            if isinstance(value, str):
                value, self.unfinished = Collection(intern(value), self.unfinished.root), Collection("")
            self.changes[key] = Written(key, value, tuple(tags), *rest)
