"""Maps prefixes to values, and finds the values of all prefixes of a name."""


class PrefixTable[Value]:
    """A lookup costs one step for each different length of the prefixes, however many prefixes there are."""

    def __init__(self) -> None:
        self._by_length: dict[int, dict[str, Value]] = {}

    def put(self, prefix: str, value: Value) -> None:
        self._by_length.setdefault(len(prefix), {})[prefix] = value

    def remove(self, prefix: str) -> None:
        same_length = self._by_length[len(prefix)]
        del same_length[prefix]
        if not same_length:
            del self._by_length[len(prefix)]

    def matching(self, name: str) -> list[Value]:
        return [values[name[:length]] for length, values in self._by_length.items() if name[:length] in values]
