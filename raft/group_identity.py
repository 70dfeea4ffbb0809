"""Creates and compares group identities. An identity shows whether the logs of two nodes have the same origin.

A group gets an identity (`life` in the code) when it is created, and a new identity at each restore of a backup:

    r0006449c1d2e3f-9c0d1e77a1b2

The parts are the kind (`g` for a new group, `r` for a restore), the creation time in microseconds since 1970, and
random digits, all in hexadecimal. In an `r` identity, the last eight digits are the checksum of the backup.

A backup can be restored twice, and disks from both restores can end up in one cluster. Their logs have a common
prefix, followed by different entries with the same index and term. This breaks Raft's Log Matching property. So a
node ignores the requests and replies of a peer with a different identity (`raft.transport.identity`).

The first leader of a new group assigns the identity in a configuration entry. Until a node has committed that
entry, its identity is unknown. An unknown identity matches every `g` identity. It never matches an `r` identity,
because a node with restored data always knows its identity. A node with an empty log matches every identity.
"""

import re
import time
from collections.abc import Callable
from random import Random

from mufakat_server.common.clock import wall_us
from mufakat_server.common.randomness import SYSTEM_RANDOM

#: The first letter of an identity: assigned by the group's leader, or created by a restore.
_GIVEN, _RESTORED = "g", "r"
#: The identity of a node with an empty log. It matches every identity.
ANY_LIFE = "*"
#: The data records no identity, or the group has not committed an identity yet.
UNKNOWN_LIFE = ""

_FORM = re.compile(r"[gr][0-9a-f]{14}-[0-9a-f]{12}", re.ASCII)
_TIME = slice(1, 15)


def given_life(*, wall_us: Callable[[], int] = wall_us, random: Random = SYSTEM_RANDOM) -> str:
    """Returns a new, unique identity for a group that has no identity yet."""
    return f"{_GIVEN}{wall_us():014x}-{random.randbytes(6).hex()}"


def restored_life(
    checksum: int, *, wall_us: Callable[[], int] = wall_us, random: Random = SYSTEM_RANDOM
) -> str:
    """Returns a new, unique identity for a group that is restored from the backup with this checksum."""
    return f"{_RESTORED}{wall_us():014x}-{random.randbytes(2).hex()}{checksum:08x}"


def is_restored_from(life: str, checksum: int) -> bool:
    """Returns True if `restored_life` created the identity from this checksum."""
    return is_life(life) and is_restored(life) and life.endswith(f"{checksum:08x}")


def is_life(text: str) -> bool:
    return bool(_FORM.fullmatch(text))


def is_restored(life: str) -> bool:
    return life.startswith(_RESTORED)


def made_us(life: str) -> int:
    """Returns the creation time of the identity, in microseconds since 1970."""
    return int(life[_TIME], 16)


def may_be_the_same(one: str, other: str) -> bool:
    """Returns True if data with these two identities can belong to the same group."""
    if one == other or ANY_LIFE in (one, other):
        return True
    return UNKNOWN_LIFE in (one, other) and not is_restored(one) and not is_restored(other)


def described_life(life: str) -> str:
    if not is_life(life):
        return "unknown"
    when = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(made_us(life) / 1_000_000))
    return f"{life}, {'restored' if is_restored(life) else 'begun'} {when}"
