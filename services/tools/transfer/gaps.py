"""Describes the signs that a source has not shown all its data. The user can accept each kind with `--accept`."""

from typing import Literal, NamedTuple, get_args

Kind = Literal["shard", "stale-replica", "unread-data", "expired-keys", "lost-types"]
KINDS: tuple[Kind, ...] = get_args(Kind)


class Gap(NamedTuple):
    kind: Kind
    #: The sign and its remedy.
    text: str
