"""Defines the errors of reading an RDB file or a `DUMP` payload."""


class RdbError(ValueError):
    """The input is damaged or truncated. `offset` counts the bytes before the place where that was noticed."""

    def __init__(self, reason: str, offset: int) -> None:
        super().__init__(reason, offset)
        self.reason = reason
        self.offset = offset

    def __str__(self) -> str:
        return f"{self.reason} (at byte {self.offset})"


class WrongFooter(RdbError):
    """A payload does not end with a valid version and its checksum."""


class OtherFormat(RdbError):
    """A file is not an RDB file, or its RDB data is only a part of an append-only file."""


class Unsupported(RdbError):
    """The input may be intact, but has a value that Mufakat cannot store, such as that of a module. `reason`
    names that value."""

    def __str__(self) -> str:
        return f"{self.reason} is not supported (at byte {self.offset})"


class Skippable(Unsupported):
    """The reader has passed the unsupported value, so the rest of a file can be read."""
