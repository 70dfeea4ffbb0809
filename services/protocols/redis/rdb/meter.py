"""Lets the caller of a conversion pause it and limit its memory."""

from collections.abc import Collection, Iterable


class Meter:
    """Every long loop of this package goes through a meter. This one does nothing; a node uses a subclass."""

    def paced[Item](self, items: Iterable[Item]) -> Iterable[Item]:
        """Returns the items for one loop, which takes a few microseconds for each."""
        return items

    def strings(self, strings: Collection[bytes]) -> Iterable[bytes]:
        """Works like `paced`, for a loop that copies or hashes strings of any length."""
        return strings

    def ordered(self, strings: Collection[bytes]) -> list[bytes]:
        return sorted(strings)

    def copy(self, size: int) -> None:
        """Announces that this many bytes will be copied or hashed."""

    def allocate(self, count: int, size: int) -> None:
        """Announces that the input will be decoded to `count` more elements or `size` more bytes."""

    def decompress(self, size: int) -> None:
        """Works like `allocate`, for one string that will be decompressed."""

    def decode(self, size: int) -> None:
        """Announces that this many bytes of a compressed string will be decoded."""


UNMETERED = Meter()
