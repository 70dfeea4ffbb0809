"""Finds the replica of a group on this node, and rejects requests for a group with damaged data."""

from mufakat_server.services.base.node.damaged import DamagedGroup
from mufakat_server.services.base.replicated.replica import Replica

from .errors import refused


class GroupNodes(dict[str, Replica]):
    """The replicas on this node by group. Looking up a group with damaged data raises `ApiError` (503)."""

    def __init__(self, damaged: dict[str, DamagedGroup]) -> None:
        super().__init__()
        self.damaged = damaged

    def __missing__(self, group: str) -> Replica:
        found = self.damaged.get(group)
        if found is None:
            raise KeyError(group)
        raise refused(
            "storage_failed",
            f"This node cannot serve the group {group}, because its data is {found.fault}; use another node.",
        )
