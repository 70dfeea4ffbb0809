"""Validates the `group` parameter of a request, which selects among the Raft groups that this node hosts."""

from typing import Annotated

from msgspec import Meta, Struct

from mufakat_server.common.api_error import bad_request
from mufakat_server.common.settings.parsers import GROUPS
from mufakat_server.services.base.api.call import Call

#: The enum only documents the names in the JSON schema. `single_group` validates the value.
GroupName = Annotated[str, Meta(extra_json_schema={"enum": [*GROUPS]})]


class GroupQuery(Struct, forbid_unknown_fields=True):
    """Selects one group, or by default all groups of the node."""

    group: Annotated[GroupName | None, Meta(description="default: all groups of this node")] = None


class OneGroup(Struct, forbid_unknown_fields=True):
    """Selects one group. The field is optional if the node hosts only one group."""

    group: Annotated[GroupName | None, Meta(description="optional if the node hosts only one group")] = None


def requested_groups(call: Call, group: str | None) -> tuple[str, ...]:
    """Returns `group`, or all hosted groups if it is None. Raises ApiError 400 if the group is not hosted."""
    return call.context.settings.groups if group is None else (single_group(call, group),)


def single_group(call: Call, group: str | None) -> str:
    """Returns `group`, or the only hosted group if it is None. Raises ApiError 400 for an invalid choice."""
    hosted = call.context.settings.groups
    if group is None and len(hosted) == 1:
        return hosted[0]
    if group not in hosted:
        raise bad_request(f"`group` must be one of {', '.join(hosted)}, which this node hosts.")
    return group
