"""Tells clients that this node is sick, so that they can move to another node. See docs/clients/http-clients.md."""

from mufakat_server.services.base.node.context import NodeContext

SICK_HEADER = "Mufakat-Sick"
#: With `/stream?notices=1`, the node reports each change. Other clients may not expect a second frame with id 0.
NOTICES_PARAMETER = "notices"


def sick_cause(context: NodeContext) -> str | None:
    """Returns the cause if this node's clients should use another node, and otherwise None."""
    verdict = context.host_state.verdict
    return verdict.sick[context.node_id].cause if verdict.is_avoided else None


def sick_headers(context: NodeContext) -> dict[str, str]:
    cause = sick_cause(context)
    return {} if cause is None else {SICK_HEADER: cause}
