"""Defines *key tags*. A write or deletion of a key invalidates the values that have the key tag of that key.

The Python library uses them for `cached(key="{id}")`, where several values depend on one key.
"""

from hashlib import sha256

#: The log version from which key tags are invalidated. In older versions, they are ordinary tags.
KEY_TAGS_SINCE = 9
KEY_TAG_PREFIX = "mufakat:key:"
#: A key tag contains a hash, because the prefix and a long key together would exceed the length of a name.
HASH_DIGITS = 32


def key_tag(key: str) -> str:
    return KEY_TAG_PREFIX + sha256(key.encode()).hexdigest()[:HASH_DIGITS]


def announced_tag(claim: str) -> str | None:
    """Returns the key tag at the end of a fill lease's `Idempotency-Key`, or None."""
    tag = claim[-len(KEY_TAG_PREFIX) - HASH_DIGITS :]
    return tag if tag.startswith(KEY_TAG_PREFIX) else None
