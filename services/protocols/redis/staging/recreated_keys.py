"""Rejects the running fills that depend on a key which a batch deletes and then writes again.

A log entry has one change per key, so the state machine sees only the write. A fill that has announced only
deletions (see `key_tags` of the cache) would then store a stale value. So the batch itself ends that fill's lease.
"""

from mufakat_server.services.cache.databases import key_in
from mufakat_server.services.cache.local.parts import local_cache
from mufakat_server.services.cache.replicated.tables.key_tags import announced_names, key_tag

from .changes import StagedChanges
from .pacing import paced


def end_dependent_fills(staged: StagedChanges) -> None:
    """Call this after a command, if `staged.recreated` has keys."""
    store = local_cache(staged.context).coherence.store
    names, staged.recreated = staged.recreated, {}
    if not store.announced_tags:
        return
    tags = {tag for name in paced(staged, names) if (tag := key_tag(name)) in store.announced_tags}
    # The fill may be another client's, so the token's prefixes do not apply.
    call, staged.call = staged.call, None
    for name in paced(staged, store.filling_keys() if tags else ()):
        if (lease := store.fill_lease(name)) is not None and not tags.isdisjoint(announced_names(lease.claim)):
            database, key = key_in(name)
            with staged.selecting(database):
                if staged.stored(key) is None:
                    staged.remove(key, is_deletion=False)
    staged.call = call
