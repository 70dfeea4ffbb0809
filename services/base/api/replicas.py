"""Finds the replica of a group on this node, and rejects requests for a group with damaged data."""

from collections.abc import Mapping

from mufakat_server.services.base.node.damaged import DamagedGroup

from .errors import refused


class ByGroup[Value](dict[str, Value]):
    """Has a value for each group of this node. Looking up a group with damaged data raises `ApiError` (503)."""

    def __init__(self, values: Mapping[str, Value], damaged: dict[str, DamagedGroup]) -> None:
        super().__init__(values)
        self.damaged = damaged

    def __missing__(self, group: str) -> Value:
        found = self.damaged.get(group)
        if found is None:
            raise KeyError(group)
        raise refused(
            "storage_failed",
            f"This node cannot serve the group {group}, because its data is {found.fault}; use another node.",
        )
