"""Formats keys and their numbers for the messages of `import` and `export`."""

from collections.abc import Collection

from mufakat_cli.output import visible

EXAMPLES_MAX = 3
KEY_CHARACTERS_MAX = 60
BACKUP_ADVICE = "Between Mufakat clusters, use `mufakat backup --group cache` and `mufakat restore`."

#: A database number and a key. The key is None for data that has no key, such as functions.
Place = tuple[int, bytes | None]


def counted(count: int) -> str:
    return "1 key" if count == 1 else f"{count:,} keys"


def shown_key(key: bytes) -> str:
    text = visible(key[: 4 * KEY_CHARACTERS_MAX].decode("utf-8", "backslashreplace"))
    return f'"{text}"' if len(text) <= KEY_CHARACTERS_MAX else f'"{text[:KEY_CHARACTERS_MAX]}..."'


def examples(places: Collection[Place], count: int = 0) -> str:
    """Returns the end of a sentence, such as `: 2 keys ("a", "b" in database 1)`."""
    keys = [(database, key) for database, key in places if key is not None]
    if not keys:
        return ""
    count = count or len(keys)
    shown = [shown_key(key) + (f" in database {number}" if number else "") for number, key in keys[:EXAMPLES_MAX]]
    return f": {counted(count)} ({', '.join(shown)}{', ...' if count > len(shown) else ''})"
