"""Maps a Redis key to the name under which the cache stores it."""

from functools import lru_cache

from mufakat_server.services.cache.databases import name_in

from .replies import RedisError

#: The names of this many keys of at most this length are memoized. Most keys are used repeatedly.
NAMES_MAX, MEMOIZED_BYTES_MAX = 16_384, 256

memoized_name = lru_cache(NAMES_MAX)(name_in)


def name_of(key: bytes, bytes_max: int, database: int) -> str:
    """Returns the cache key for a Redis key. Raises `RedisError` if the key is too long."""
    size = len(key)
    if size > bytes_max:
        raise RedisError(
            f"ERR the key has {size} bytes; the limit is {bytes_max} (raise MUFAKAT_CACHE_KEY_BYTES_MAX)"
        )
    return memoized_name(database, key) if size <= MEMOIZED_BYTES_MAX else name_in(database, key)
