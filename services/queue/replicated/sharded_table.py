"""A table with string keys. When it grows large, it is split into many dicts, so that each resize stays short."""

from typing import Generic, TypeVar

from mufakat_server.common.structures.large_dict import TextDict

#: Maximum number of entries in a single dict.
SMALL_MAX = 4096

Value = TypeVar("Value")


class ShardedTable(Generic[Value]):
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
        value = self._values[key]
        del self._values[key]
        return value

    def take_parts(self) -> list[dict[str, Value]]:
        """Removes all entries and returns them as small dicts, which the caller can free one at a time."""
        values, self._values = self._values, {}
        return [values] if isinstance(values, dict) else values.parts
