"""Copies a key with everything that belongs to it, for commands such as `RENAME` and `SWAPDB`."""

from typing import NamedTuple

from mufakat_server.services.cache.local.parts import local_cache
from mufakat_server.services.cache.replicated.collection import Collection

from .changes import StagedChanges
from .drafts import Draft


class KeyCopy(NamedTuple):
    stored: bytes | Draft
    ttl_ms: int | None
    is_pinned: bool
    #: A copy is as stale as its source once a tag is invalidated, so it keeps the tags.
    tags: tuple[str, ...]

    def store(self, staged: StagedChanges, key: bytes) -> None:
        staged.store(key, self.stored, self.ttl_ms, self.is_pinned, tags=self.tags)
        if self.tags:
            staged.maybe_drop_invalidated(staged.name(key))


def copy_of(staged: StagedChanges, key: bytes) -> KeyCopy | None:
    """Returns None if the key does not exist."""
    name, stored = staged.name(key), staged.stored(key)
    if stored is None:
        return None
    change, ttl_ms, tags = staged.changes.get(name), staged.ttl_ms(key), staged.tags(name)
    if isinstance(stored, Collection):
        draft = None if change is None else change.value
        return KeyCopy(draft if isinstance(draft, Draft) else Draft(stored, name), ttl_ms, False, tags)
    is_pinned = local_cache(staged.context).coherence.store.is_pinned(name)
    is_pinned |= staged.will_be_pinned is not None and staged.will_be_pinned(name)
    return KeyCopy(stored, ttl_ms, is_pinned or (change is not None and change.is_pinned), tags)
