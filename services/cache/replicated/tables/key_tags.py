"""Defines *key tags*. A write or deletion of a key invalidates the values that have the key tag of that key.

The Python library uses them for `cached(key="{id}")`, where several values depend on one key.
"""

from hashlib import sha256

KEY_TAG_PREFIX = "mufakat:key:"
#: A key tag contains a hash, because the prefix and a long key together would exceed the length of a name.
HASH_DIGITS = 32
#: A deletion of the key rejects a running fill that has announced the key tag. With this text before the tag, a write
#: rejects it too, from the log version `ANNOUNCED_WRITES_SINCE` on. Without it, the fill itself may write the key.
WRITES = "writes:"


def key_tag(key: str) -> str:
    return KEY_TAG_PREFIX + sha256(key.encode()).hexdigest()[:HASH_DIGITS]


def announced_names(claim: str) -> tuple[str, ...]:
    """Returns what the end of a fill lease's `Idempotency-Key` announces: nothing, a key tag, or a key tag and its
    name for writes."""
    tag = claim[-len(KEY_TAG_PREFIX) - HASH_DIGITS :]
    if not tag.startswith(KEY_TAG_PREFIX):
        return ()
    return (tag, WRITES + tag) if claim.endswith(WRITES + tag) else (tag,)
