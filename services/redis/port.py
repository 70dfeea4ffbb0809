"""Opens the Redis port on a node that hosts the cache.

If the port is unavailable, the node logs a warning and keeps running, because its other protocols still work.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from mufakat_server.common.descriptors import ConnectionQuotas
from mufakat_server.common.logs import get_logger
from mufakat_server.services.cache import GROUP
from mufakat_server.services.http.listeners import listen_to
from mufakat_server.services.node.context import NodeContext
from mufakat_server.services.node.exit_reasons import CannotListen
from mufakat_server.services.redis.listener import RedisListener

logger = get_logger("services.redis.port")


@asynccontextmanager
async def serve_redis(context: NodeContext, quotas: ConnectionQuotas) -> AsyncIterator[None]:
    """Serves Redis clients inside the `async with` block, if the port is configured."""
    settings = context.settings
    if not settings.redis_port or GROUP not in context.nodes:
        yield
        return
    listener = RedisListener(context, quotas.clients)
    looking = asyncio.create_task(listener.look(), name="check Redis clients")
    port = None
    try:
        port = await listen_to(
            listener,
            settings.listen_host,
            settings.redis_port,
            backlog=quotas.backlog,
            tls=context.encryption.clients,
            is_plain_served=settings.tls_optional,
        )
        context.serves_redis = True
    except CannotListen as error:
        logger.warning(
            "cannot open the Redis port",
            problem=str(error),
            advice="stop the process that uses the port, or set MUFAKAT_REDIS_PORT to another port or to 0",
        )
    yield
    if port is not None:
        port.close()
    looking.cancel()
    await listener.close()
