"""Implements Redis's `INFO` and `MEMORY`."""

from typing import Any

from mufakat_server.services.cache.databases import DATABASES
from mufakat_server.services.cache.replicated.limits import LINE_OVERHEAD_BYTES
from mufakat_server.services.redis.commands.discovery import mode_of, replication_of
from mufakat_server.services.redis.commands.keyspace import count_keys
from mufakat_server.services.redis.numbers import integer, options
from mufakat_server.services.redis.replies import REDIS_VERSION
from mufakat_server.services.redis.sentinel import run_id
from mufakat_server.services.redis.session import Session
from mufakat_server.services.redis.staging import StagedChanges
from mufakat_server.services.redis.table import Arguments, connection, data
from mufakat_server.services.redis.waiters import Waiters
from mufakat_server.services.version import VERSION


@connection("info", -1)
def info(session: Session, arguments: Arguments) -> Any:
    """Returns the fields that monitoring tools and clients use: version, role and usage."""
    context = session.call.context
    clients = context.metrics.redis_connections.rows().get((), 0)
    store = context.nodes[session.call.group].machine.inner
    found = store.statistics()
    counts = [count_keys(store, database, session.call.key_prefixes) for database in range(DATABASES)]
    sections: dict[str, dict[str, Any]] = {
        "Server": {
            "redis_version": REDIS_VERSION,
            "redis_mode": mode_of(session),
            "run_id": run_id(context.node_id).decode(),
            "mufakat_version": VERSION,
            "mufakat_node": context.node_id,
            "tcp_port": context.settings.redis_port,
        },
        "Clients": {"connected_clients": int(clients), "blocked_clients": len(context.parts[Waiters])},
        "Memory": {
            "used_memory": found.bytes,
            "maxmemory": store.limits.in_force["bytes_max"],
            "maxmemory_policy": store.policy.name,
            "mufakat_evicts": store.policy.evicts,
        },
        "Persistence": {"loading": 0, "aof_enabled": 1},
        "Stats": {"evicted_keys": found.evicted, "expired_keys": found.expired},
        "Replication": replication_of(session),
        "Keyspace": {f"db{number}": f"keys={keys},expires=0,avg_ttl=0" for number, keys in enumerate(counts) if keys},
    }
    wanted = {name.decode("latin-1").lower() for name in arguments[1:]} - {"all", "default", "everything"}
    shown = {name: rows for name, rows in sections.items() if not wanted or name.lower() in wanted}
    texts = (
        f"# {name}\r\n" + "".join(f"{key}:{value}\r\n" for key, value in rows.items()) for name, rows in shown.items()
    )
    return "\r\n".join(texts).encode()


@data("memory", -2, (2, 2, 1), subcommands={b"USAGE": -3})
def memory(staged: StagedChanges, arguments: Arguments) -> Any:
    """Returns how many bytes of the cache's memory limit a key uses. The key's invalidation tags are not included."""
    integer(options(arguments[3:], valued="SAMPLES").get("SAMPLES", b"0"))
    stored = staged.stored(arguments[2])
    return None if stored is None else LINE_OVERHEAD_BYTES + len(arguments[2]) + len(stored)
