"""Lets writes with the field `evictable` succeed at the nodes of 0.4.0.

Omitting the field is safe. While such a node is a member, its group marks no value as a copy, so newer nodes ignore
the field too. The group protects all these values when its upgrade is complete.
"""

import re
from collections.abc import Mapping
from typing import Any

import msgspec

from .._connection.unsupported import UNKNOWN_FIELD
from ..errors import Refused

_UNKNOWN = re.compile(rf"{UNKNOWN_FIELD} `(items\[\d+\]\.)?evictable`")


def is_unknown_to_node(error: Refused) -> bool:
    return _UNKNOWN.match(error.detail) is not None


def without_evictable(body: Mapping[str, Any] | msgspec.Raw) -> dict[str, Any]:
    """Returns the body of a put, mput or commit without the field."""
    # The items of an mput are already encoded.
    fields: Mapping[str, Any] = (
        msgspec.json.decode(body, type=dict[str, msgspec.Raw]) if isinstance(body, msgspec.Raw) else body
    )
    if "items" in fields:
        return {**fields, "items": [*map(without_evictable, fields["items"])]}
    return {name: value for name, value in fields.items() if name != "evictable"}
