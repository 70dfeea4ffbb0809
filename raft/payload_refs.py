"""Defines the references to payloads on disk, and the pages that list them (see `raft/payloads/DESIGN.md`).

A *page* is a sequence of pairs: u64 key, u64 reference. A *manifest* is the list of the pages of one snapshot.
"""

import struct
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import NamedTuple

from mufakat_server.common.checksums import checksum_of

#: The low bits of a reference are the CRC-32 of the payload. The bits above them are its length.
LENGTH_SHIFT = 32
_PAIR = struct.Struct("<QQ")
PAIR_BYTES = _PAIR.size

#: The key and the reference of a payload.
Listed = tuple[int, int]
Manifest = Sequence[bytes]


class PayloadRef(int):
    """Stands for a payload in a state machine. It is an integer, because millions of them may exist."""

    __slots__ = ()

    def __len__(self) -> int:
        return self >> LENGTH_SHIFT


class Payload(NamedTuple):
    key: int
    ref: int
    data: bytes


def ref_of(data: bytes) -> int:
    return len(data) << LENGTH_SHIFT | checksum_of(data)


def page_of(listed: Sequence[Listed]) -> bytes:
    return struct.pack(f"<{2 * len(listed)}Q", *chain.from_iterable(listed))


def listed_in(page: bytes) -> Iterator[Listed]:
    return _PAIR.iter_unpack(page)


def listed_in_all(pages: Iterable[bytes]) -> Iterator[Listed]:
    return chain.from_iterable(map(listed_in, pages))


def bytes_of(listed: Iterable[Listed]) -> int:
    return sum([ref >> LENGTH_SHIFT for _, ref in listed])


def in_groups(listed: Iterable[Listed], bytes_max: int) -> Iterator[list[Listed]]:
    """Yields the pairs in groups whose payloads have at most `bytes_max` bytes. A larger payload is a group alone."""
    group: list[Listed] = []
    size = 0
    for each in listed:
        length = each[1] >> LENGTH_SHIFT
        if group and size + length > bytes_max:
            yield group
            group, size = [], 0
        group.append(each)
        size += length
    if group:
        yield group
