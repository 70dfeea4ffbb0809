"""Constructs different texts with the same length and CRC-32, to show that no checksum is taken for an identity."""

from functools import cache
from zlib import crc32

#: The number of letters that `with_checksum` chooses. Each of them carries one bit.
FREE_LETTERS = 32


def with_checksum(text: str, checksum: int, *, before: bytes = b"", after: bytes = b"") -> str:
    """Appends `FREE_LETTERS` letters to the text. Between `before` and `after`, the result has the given CRC-32."""
    difference = checksum ^ crc32(before + text.encode() + b"0" * FREE_LETTERS + after)
    letters = 0
    for bit, changed in enumerate(_letters_by_bit(len(after))):
        letters ^= changed * (difference >> bit & 1)
    return f"{text}{letters:0{FREE_LETTERS}b}"


@cache
def _letters_by_bit(bytes_after: int) -> list[int]:
    """For each bit of the checksum, returns the letters whose change flips only that bit. CRC-32 is linear."""

    def checksum(letters: int) -> int:
        return crc32(f"{letters:0{FREE_LETTERS}b}".encode() + bytes(bytes_after))

    rows = [(checksum(1 << place) ^ checksum(0), 1 << place) for place in range(FREE_LETTERS)]
    for bit in range(FREE_LETTERS):  # Gauss-Jordan elimination
        at = next(at for at in range(bit, FREE_LETTERS) if rows[at][0] >> bit & 1)
        rows[bit], rows[at] = rows[at], rows[bit]
        flipped, letters = rows[bit]
        for at, row in enumerate(rows):
            if at != bit and row[0] >> bit & 1:
                rows[at] = (row[0] ^ flipped, row[1] ^ letters)
    return [letters for _, letters in rows]
