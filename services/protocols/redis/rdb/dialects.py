"""Describes where the servers that load our RDB data disagree."""

from typing import NamedTuple


class Dialect(NamedTuple):
    """The defaults suit Redis 7.4, the version that nodes claim."""

    #: Writes a hash whose fields expire as Valkey 9 does.
    valkey_hashes: bool = False
    #: Writes listpacks as Redis 8.8 and Valkey 9.1 do. See `packed.DISPUTED_LENGTHS`.
    new_listpacks: bool = False
    #: Omits what Redis 7.0 and 7.2 added to streams, so that older servers load them. That is the counters for a
    #: group's lag, and the time of a consumer's last delivery.
    plain_streams: bool = False


REDIS = Dialect()
