"""Tells which values the staged changes invalidate through their key tags (see `key_tags` of the cache).

The state machine invalidates the key tags of an entry before it stores the entry's lines. It cannot know in which
order the commands ran, and it takes each stored line as new. So the view must hide an invalidated value from later
commands, and must not write it back.

Redis commands only pass on the tags of existing values. Such a value is invalid once its key has changed, whether
that happened before or after the value's own change. The view removes it like a deleted key, which also
invalidates the value's own key tag. That can remove too much, but serves nothing stale.
"""

from collections.abc import Callable
from itertools import islice

from mufakat_server.services.cache.reading import Row
from mufakat_server.services.cache.replicated.commands import KEEP_VALUE, MOVED
from mufakat_server.services.cache.replicated.tables.key_tags import KEY_TAG_PREFIX, key_tag

from .types import StagedChange

#: The cost of hashing a key, in steps of about 0.1 us.
HASH_STEPS = 20


class Invalidations:
    """`changes` is the view's own table, whose keys are in the order of their first change. `find` returns the
    stored row of a key."""

    def __init__(self, changes: dict[str, StagedChange], find: Callable[[str], Row | None]) -> None:
        self._changes, self._find = changes, find
        #: The key tags of the first keys of `changes`, in both directions. Most batches never need them.
        self._tags: dict[str, str] = {}
        self._keys: dict[str, str] = {}
        #: The keys in which the view has seen or written a value with a key tag.
        self._tagged: dict[str, None] = {}

    def covers(self, name: str, tags: tuple[str, ...], spend: Callable[[int], None]) -> bool:
        """Returns True if the change of another key invalidates the value of `name`, which has these tags."""
        if not any(tag.startswith(KEY_TAG_PREFIX) for tag in tags):
            return False
        self._tagged[name] = None
        unhashed = [*islice(reversed(self._changes), len(self._changes) - len(self._tags))]
        for key in reversed(unhashed):
            spend(HASH_STEPS + len(key) // 32)
            tag = self._tags[key] = key_tag(key)
            self._keys[tag] = key
        return any(self._keys.get(tag, name) != name for tag in tags)

    def remove_covered(self, spend: Callable[[int], None] = lambda steps: None) -> None:
        """Turns the writes of invalidated values into removals. Call this after the last command of the batch."""
        for name in self._tagged:
            spend(HASH_STEPS)
            if (change := self._changes.get(name)) is not None:
                source = self._find(name) if change.value == KEEP_VALUE else change
                if source is not None and self.covers(name, source.tags, spend):
                    self._changes[name] = StagedChange(None, removal=MOVED)

    def on_undone(self, name: str) -> None:
        """Call this when a key leaves `changes`."""
        if name in self._tags:
            del self._keys[self._tags.pop(name)]
