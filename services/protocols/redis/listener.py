"""Accepts Redis connections, enforces the connection limits, and disconnects slow clients.

A check once per second finds clients that stall in the middle of a command or reply. Idle clients stay connected,
because Redis clients keep their connections for hours. The check skips them, so they cost no processor time.

Each node can act as both a Redis master and a Sentinel.
"""

import asyncio
from dataclasses import replace
from itertools import count

from mufakat_server.common.hosts import is_neighbour
from mufakat_server.common.net.client_limits import Limits, check_rate, counted_address
from mufakat_server.common.net.connection_usage import ConnectionTable
from mufakat_server.common.net.listener import CHECK_SECONDS
from mufakat_server.common.telemetry.logs import SparseLog, get_logger
from mufakat_server.common.timers import Chore, aligned
from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.node.slow_commands import SlowCommands
from mufakat_server.services.cache import GROUP
from mufakat_server.services.cache.replica import replica_of
from mufakat_server.services.cache.replicated.subscriptions import CHANNEL

from .client_state.abandoned_commands import AbandonedCommandDetector
from .client_state.memory_budget import HOLDER_BYTES_PER_SECOND_MIN, MemoryBudget
from .client_state.subscription_table import SubscriptionTable
from .client_state.tracking import Tracking
from .client_state.waiters import Waiters
from .client_state.watches import Watches
from .commands.server.client_tracking import forget
from .connection.connection import RedisConnection
from .connection.local_hits import KNOWN_READS_MS, known_reads
from .failover.sentinel import AGREED_NAME, Sentinel, run_id
from .monitoring.command_metrics import CommandCounts
from .monitoring.info_counters import Statistics
from .monitoring.monitors import Monitors
from .parts import LocalRedis
from .pubsub.channels import SWITCHED, Channels
from .resp.errors import from_api
from .resp.replies import RedisError, encode
from .runners import CommandRunners
from .session import Session, Sessions
from .staging.call import RedisCall

#: A stopping node first waits for open pipelines and transactions, and then for commands that are still running.
#: These are the two timeouts. `COMMANDS_SECONDS_MAX` is long enough for a leader election.
PIPELINES_SECONDS_MAX, COMMANDS_SECONDS_MAX = 0.5, 2.0
#: Pause so that clients can read their last replies. The go-redis library drops unread replies at a master switch.
READ_SECONDS = 0.1
#: Maximum time that a node waits for its connections to close.
CLOSE_SECONDS_MAX = 0.5
#: Delay between the two attempts to move go-redis clients to another Sentinel (`_reconnect_go_redis`).
RECONNECT_AGAIN_SECONDS = 3.0

log = SparseLog(get_logger("services.redis"))


class _Unencrypted(asyncio.Protocol):
    """Replies to a plaintext client that the port requires TLS, and closes the connection."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        transport.write(encode(RedisError("ERR this port speaks TLS; use rediss://"), 2))
        transport.close()


class RedisListener:
    """The protocol factory for the Redis port. See `common.net.listening.listen_to`."""

    def __init__(self, context: NodeContext, runners: CommandRunners, connections_max: int) -> None:
        settings = context.settings
        self.limits = Limits(
            connections_max=connections_max,
            connections_per_address_max=settings.connections_per_address_max,
            body_timeout_s=settings.body_timeout_ms / 1000,
            bytes_per_second_min=settings.body_bytes_per_second_min,
        )
        holder_rate = max(HOLDER_BYTES_PER_SECOND_MIN, settings.body_bytes_per_second_min)
        self._holder_limits = replace(self.limits, bytes_per_second_min=holder_rate)
        self.context = context
        # Maintain the index of patterns from the start, so that the first `PUBLISH` does not have to build it.
        runners.views.subscribers()
        table, counts = SubscriptionTable(context), CommandCounts(context.metrics)
        channels = Channels(context, table)
        self._monitors = Monitors()
        detector = AbandonedCommandDetector()
        context.nodes[GROUP].on_pulse(detector.tick)
        forgetting = Chore(known_reads.clear, KNOWN_READS_MS, context.environment.clock_ms)
        context.nodes[GROUP].on_pulse(forgetting.run_if_due)
        self.sentinel = Sentinel(context, channels, self._on_declining)
        self._local = context.services.redis = LocalRedis(
            runners=runners,
            budget=MemoryBudget(settings.cache_command_bytes_max),
            subscription_table=table,
            channels=channels,
            waiters=Waiters(replica_of(context), table),
            tracking=Tracking(replica_of(context)),
            watches=Watches(context.nodes[GROUP]),
            sessions=Sessions(),
            counts=counts,
            statistics=Statistics(context, counts, connections_max),
            slow_log=SlowCommands(),
            abandoned_commands=detector,
            sentinel=self.sentinel,
        )
        context.redis_port.slow_log = self._local.slow_log
        self._open = ConnectionTable[RedisConnection]()
        # Each node has its own range, so that a client id which is sent to the wrong node names no client there.
        self._ids = count(1 + int(run_id(context.node_id)[:7], 16))
        self._is_leaving = self._is_closed = False
        context.metrics.redis_connections.watch(lambda: [((), len(self._open))])
        context.connections.append(self._open.keys)

    def __call__(self) -> RedisConnection:
        return RedisConnection(self._on_open, self._open.on_active, self._on_close)

    def unencrypted(self) -> asyncio.Protocol:
        return _Unencrypted()

    def count_refused(self, reason: str) -> None:
        self.context.metrics.http_refused_total.labels("redis", reason).add()

    async def look(self) -> None:
        """Periodically drops stalled clients and retries replicating subscriptions."""
        loop = asyncio.get_running_loop()
        while True:
            await asyncio.sleep(aligned(CHECK_SECONDS))
            self._local.waiters.remove_unused(loop.time())
            self._local.subscription_table.send()
            self._local.statistics.measure()
            for connection in tuple(self._open.active):
                self._look_at(connection, loop.time())

    async def hand_over(self) -> None:
        """Prepares for shutdown: answers the running commands, and then directs the clients to another node. If a
        client switched before it got its reply, it would repeat a command that this node has already executed."""
        self._is_leaving = True
        had_clients = bool(self._open)
        for may_continue, seconds_max in ((True, PIPELINES_SECONDS_MAX), (False, COMMANDS_SECONDS_MAX)):
            if accepted := [connection for connection in self._open if connection.session is not None]:
                await asyncio.wait([each.finish(may_continue=may_continue) for each in accepted], timeout=seconds_max)
        if had_clients:
            await asyncio.sleep(READ_SECONDS)
            self.sentinel.availability.leave()
            # The ioredis library may reconnect whenever a Sentinel announces the new master, even in mid-command.
            # So let its commands finish first: the Raft leadership transfer that follows delays writes for a second.
            await asyncio.sleep(READ_SECONDS)

    async def close(self) -> None:
        """Closes each connection after the reply to its current command, and waits for all connection tasks."""
        self._is_closed = True
        for connection in tuple(self._open):
            connection.leave()
        tasks = {connection.task: connection for connection in self._open if connection.task is not None}
        if not tasks:
            return
        await asyncio.wait(tasks, timeout=CLOSE_SECONDS_MAX)
        for task, connection in tasks.items():
            if task.cancel():
                # Abort the connection, because its task did not end in time. The client is not reading its replies.
                connection.abort()
        await asyncio.wait(tasks)

    def _on_declining(self) -> None:
        self._reconnect_go_redis()
        # Run it again later, for clients that have just received this node's address and are still connecting.
        asyncio.get_running_loop().call_later(RECONNECT_AGAIN_SECONDS, self._reconnect_go_redis)

    def _reconnect_go_redis(self) -> None:
        """Makes go-redis clients choose another Sentinel if they use this node as both Sentinel and master.

        If this node froze, no Sentinel would tell those clients to switch. The library queries its Sentinel only when
        it connects, so this method closes its connections between two commands. This node can then decline to
        answer the next query. Connections with a subscription, `WATCH` or blocked command stay open.
        """
        if self._is_leaving or not self.sentinel.declines(AGREED_NAME):
            return
        sessions = [session for session in self._local.sessions if session.uses(b"go-redis")]
        watching = {each.call.asked_from for each in sessions if SWITCHED in each.subscriptions.get(CHANNEL, ())}
        for connection, address in self._open.items():
            session = connection.session
            if session is None or session.subscriptions or session.watch is not None or session.waiter is not None:
                continue
            if address in watching and session.uses(b"go-redis"):
                connection.leave(may_continue=True)

    def _on_open(self, connection: RedisConnection, transport: asyncio.Transport) -> Session:
        connection.usage.peer = transport.get_extra_info("peername")
        address = counted_address(connection.usage.peer)
        self._open.add(connection, address)
        if self._is_closed:
            raise from_api(refused("stopping"))
        limits, from_address = self.limits, self._open.by_address[address]
        if len(self._open) > limits.connections_max or from_address > limits.connections_per_address_max:
            self.count_refused("too_many_connections")
            self._local.statistics.rejected_connections += 1
            raise RedisError("ERR max number of clients reached")
        self._local.statistics.accepted_connections += 1
        reached, has_network = transport.get_extra_info("sockname")[:2], bool(self.context.settings.site_internal)
        session = Session(
            RedisCall(self.context, address),
            next(self._ids),
            has_tokens=self.context.tokens.are_required,
            connection=connection,
            output=connection.output,
            reached=reached,
            monitors=self._monitors,
            runners=self._local.runners,
            tracking=self._local.tracking,
            watches=self._local.watches,
            slow_log=self._local.slow_log,
            is_internal=has_network and is_neighbour(address, reached[0]),
        )
        # A client that connects during `hand_over` gets no reply, and is disconnected with the others.
        session.is_ending = self._is_leaving
        self._local.sessions[session] = None
        return session

    def _on_close(self, connection: RedisConnection) -> None:
        if connection.session is not None:
            del self._local.sessions[connection.session]
            self._local.channels.on_closed(connection.session)
            self._monitors.pop(connection.session.output, None)
            forget(connection.session)
            connection.session.end_transaction()
        self._open.remove(connection)

    def _look_at(self, connection: RedisConnection, now: float) -> None:
        limits = self._holder_limits if connection.delays_others else self.limits
        usage = connection.usage
        usage.checkpoint, is_too_slow = check_rate(usage.checkpoint, connection.progress(), now, limits)
        self._open.on_checked(connection, now, is_busy=connection.uses_budget)
        if is_too_slow:
            self.count_refused("too_slow")
            log.warning("a Redis client is too slow", address=self._open[connection])
            connection.abort()
