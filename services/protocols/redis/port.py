"""Opens the Redis port on a node that hosts the cache. At shutdown, redirects the clients before closing the port.

If the port is unavailable, the node reports a warning and keeps running, because its other protocols still work.
"""

from mufakat_server.common.net.listening import OpenPort, listen_to
from mufakat_server.common.net.ports import CannotListen
from mufakat_server.common.system.descriptors import ConnectionQuotas
from mufakat_server.common.system.runtime import Background
from mufakat_server.common.telemetry.logs import get_logger
from mufakat_server.common.yielding import in_batches
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.node.exit_reasons import advice_for
from mufakat_server.services.cache import GROUP
from mufakat_server.services.cache.replica import replica_of

from .failover.availability import NO_PORT, QUESTION
from .listener import RedisListener
from .parts import local_redis
from .runners import CommandRunners

logger = get_logger("services.redis.port")


class RedisPort:
    """The Redis port of this node. It stays closed if it is disabled or the node does not host the cache."""

    def __init__(self, context: NodeContext, quotas: ConnectionQuotas) -> None:
        self._context = context
        self._quotas = quotas
        self._tasks = Background()
        self._runners: CommandRunners | None = None
        self._opened: tuple[RedisListener, OpenPort] | None = None

    async def open(self) -> None:
        context, settings = self._context, self._context.settings
        if GROUP not in context.nodes:
            return
        replica_of(context).peers.answer_probes(QUESTION, lambda: NO_PORT)
        runners = self._runners = CommandRunners(context)
        if not settings.redis_port:
            if busy := settings.redis_port_busy:
                context.redis_port.problem = (
                    f"the Redis port of {context.node_id} is off, because port {busy} was in use when the cluster "
                    f"started. Free that port, or choose others with `mufakat config set redis-port={busy + 10}`. "
                    "Then run `mufakat down` and `mufakat up`"
                )
            return
        listener = RedisListener(context, runners, self._quotas.clients)
        self._tasks.start("check Redis clients", listener.look())
        try:
            port = await listen_to(
                listener,
                settings.listen_host,
                settings.redis_port,
                backlog=self._quotas.backlog,
                tls=context.encryption.clients,
                is_plain_served=settings.tls_optional,
            )
        except CannotListen as error:
            logger.warning(
                "cannot open the Redis port",
                problem=str(error),
                advice=f"{advice_for(error)}; MUFAKAT_REDIS_PORT=0 disables the port",
            )
            context.redis_port.problem = (
                f"the Redis port of {context.node_id} is off, because port {settings.redis_port} could not be opened "
                f"({advice_for(error)}). The node tries again at its next start"
            )
            return
        self._opened = listener, port
        context.redis_port.is_open = True
        self._tasks.start("probe the Redis nodes", listener.sentinel.availability.start())

    async def hand_over(self) -> None:
        """Directs the clients to another node, and closes the port. The cache group must still be running."""
        if self._opened is not None:
            await self._opened[0].hand_over()
        await self.close()

    async def close(self) -> None:
        opened, self._opened = self._opened, None
        if opened is not None:
            listener, port = opened
            port.close()
            await listener.close()
        await self._tasks.stop()


async def disconnect_revoked(context: NodeContext) -> int:
    """Returns the number of closed connections."""
    if context.services.redis is None:
        return 0
    closed = 0
    async for session in in_batches(list(local_redis(context).sessions)):
        if session.call.token is not None and not context.tokens.allows(session.call.token):
            # Without this, the node would still run the commands that it has already received.
            session.is_ending = True
            session.connection.abort()
            closed += 1
    return closed
