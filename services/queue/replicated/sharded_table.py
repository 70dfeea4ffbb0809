"""A table by text that grows in small steps, as `TextDict` does, and is one small dict at first: queues have several.
"""

from typing import Generic, TypeVar

from mufakat_server.common.large_dict import TextDict

#: Entries of a small table, which is one dict: a queue with few of them needs no more.
SMALL_MAX = 4096

Value = TypeVar("Value")


class SpreadTable(Generic[Value]):
    """Values by text, in no order."""

    __slots__ = ("_values",)

    def __init__(self) -> None:
        self._values: dict[str, Value] | TextDict[Value] = {}

    def __len__(self) -> int:
        return len(self._values)

    def __contains__(self, key: str) -> bool:
        return key in self._values

    def get(self, key: str) -> Value | None:
        return self._values.get(key)

    def set(self, key: str, value: Value) -> None:
        values = self._values
        values[key] = value
        if isinstance(values, dict) and len(values) > SMALL_MAX:
            self._values = TextDict()
            for each, found in values.items():
                self._values[each] = found

    def remove(self, key: str) -> Value:
        """Remove and return what is there. Raises: KeyError."""
        value = self._values[key]
        del self._values[key]
        return value

    def take_parts(self) -> list[dict[str, Value]]:
        """Remove all entries; gives them in short dicts, as `SortedSet.take_parts` does."""
        values, self._values = self._values, {}
        return [values] if isinstance(values, dict) else values.parts
