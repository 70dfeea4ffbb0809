"""Disconnects the Redis clients whose access token was revoked."""

from mufakat_server.raft.yielding import in_batches
from mufakat_server.services.base.node.context import NodeContext

from ..session import Sessions


async def disconnect_revoked(context: NodeContext) -> int:
    """Returns the number of closed connections."""
    closed = 0
    async for session in in_batches(list(context.parts.get(Sessions) or ())):
        if session.call.token is not None and not context.tokens.allows(session.call.token):
            # Without this, the node would still run the commands that it has already received.
            session.is_ending = True
            session.connection.abort()
            closed += 1
    return closed
