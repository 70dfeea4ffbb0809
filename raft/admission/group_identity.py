"""Creates and compares group identities. An identity shows whether the logs of two nodes have the same origin.

A group gets an identity (`group_id` in the code) when it is created, and a new identity at each restore of a backup:

    r0006449c1d2e3f-9c0d1e77a1b2

The parts are the kind (`g` for a new group, `r` for a restore), the creation time in microseconds since 1970, and
random digits, all in hexadecimal. In an `r` identity, the last eight digits are the checksum of the backup.

The logs of two groups can have different entries with the same index and term. This breaks Raft's Log Matching
property. So a node ignores a peer with a different identity (`raft.admission.trust`).

A new group has its identity in its first entry (`raft.core.founding`), and the last eight digits are `00000001`.
Releases up to 0.2.0 assigned a random identity only when all members were connected, so their data may have none.
"""

import re
import time
from collections.abc import Callable
from random import Random

from mufakat_server.common.clock import wall_us
from mufakat_server.common.randomness import SYSTEM_RANDOM

from ..core.admission_state import FOUNDED_SUFFIX, RESTORED_PREFIX, may_name_one_group
from ..core.admission_state import is_restored as is_restored

#: The first letter of an identity that the group's leader has assigned.
_GIVEN = "g"
#: The identity of a node with an empty log. It matches every identity.
ANY_GROUP_ID = "*"
#: Precedes the identity of a draft, which is a log whose first entry may still be replaced.
DRAFT_PREFIX = "?"
#: The data is from an older release, and no identity of it is known to be committed.
UNKNOWN_GROUP_ID = ""

_FORM = re.compile(r"[gr][0-9a-f]{14}-[0-9a-f]{12}", re.ASCII)
_TIME = slice(1, 15)


def founded_group_id(*, wall_us: Callable[[], int] = wall_us, random: Random = SYSTEM_RANDOM) -> str:
    """Returns a new, unique identity for the first entry of a group."""
    return f"{_GIVEN}{wall_us():014x}-{random.randbytes(2).hex()}{FOUNDED_SUFFIX}"


def given_group_id(*, wall_us: Callable[[], int] = wall_us, random: Random = SYSTEM_RANDOM) -> str:
    """Returns a new, unique identity for a group that an older release created without one."""
    return f"{_GIVEN}{wall_us():014x}-{random.randbytes(6).hex()}"


def restored_group_id(checksum: int, *, wall_us: Callable[[], int] = wall_us, random: Random = SYSTEM_RANDOM) -> str:
    """Returns a new, unique identity for a group that is restored from the backup with this checksum."""
    return f"{RESTORED_PREFIX}{wall_us():014x}-{random.randbytes(2).hex()}{checksum:08x}"


def is_restored_from(group_id: str, checksum: int) -> bool:
    """Returns True if `restored_group_id` created the identity from this checksum."""
    return is_group_id(group_id) and is_restored(group_id) and group_id.endswith(f"{checksum:08x}")


def is_group_id(text: str) -> bool:
    return bool(_FORM.fullmatch(text))


def made_us(group_id: str) -> int:
    """Returns the creation time of the identity, in microseconds since 1970."""
    return int(group_id[_TIME], 16)


def may_be_the_same(one: str, other: str) -> bool:
    """Returns False if these identities prove that the data belongs to two groups. True is no proof of one group."""
    is_undecided = any(group_id.startswith((ANY_GROUP_ID, DRAFT_PREFIX)) for group_id in (one, other))
    return is_undecided or may_name_one_group(one, other)


def described_group_id(group_id: str) -> str:
    if not is_group_id(group_id):
        return "unknown"
    when = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(made_us(group_id) / 1_000_000))
    return f"{group_id}, {'restored' if is_restored(group_id) else 'begun'} {when}"
