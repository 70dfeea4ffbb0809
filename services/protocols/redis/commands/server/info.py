"""Implements Redis's `INFO` and `MEMORY`. A field of Redis that has no true value here is left out."""

import os
import platform
import sys
from collections.abc import Callable
from typing import Any

from mufakat_server.common.system.memory import resident_bytes
from mufakat_server.raft.errors import StateDropped
from mufakat_server.services.base.version import VERSION
from mufakat_server.services.cache.databases import DATABASES
from mufakat_server.services.cache.replica import replica_of
from mufakat_server.services.cache.replicated.limits import LINE_OVERHEAD_BYTES
from mufakat_server.services.cache.replicated.store import LineStore

from ...failover.sentinel import run_id
from ...monitoring.info_counters import Statistics
from ...parts import local_redis
from ...resp.errors import help_of
from ...resp.numbers import integer, options
from ...resp.replies import REDIS_VERSION
from ...session import Session
from ...staging.changes import StagedChanges
from ...table import Arguments, connection, data
from ..keyspace import NameRanges, count_keys, ranges_of, scan_page
from .discovery import replication_of

Fields = dict[str, Any]

SAMPLED_KEYS_MAX = 1_000

_MEMORY = {b"HELP": 2, b"STATS": 2, b"USAGE": -3}
_COUNTERS = (
    "total_connections_received", "total_commands_processed", "rejected_connections", "evicted_keys", "expired_keys",
    "keyspace_hits", "keyspace_misses", "total_error_replies",
)  # fmt: skip


def _store(session: Session) -> LineStore:
    return session.call.node().machine.inner.store


def _statistics(session: Session) -> Statistics:
    statistics = local_redis(session.call.context).statistics
    return statistics


def _server(session: Session) -> Fields:
    context, uptime_s = session.call.context, _statistics(session).uptime_s
    return {
        "redis_version": REDIS_VERSION,
        "redis_mode": "standalone",
        "run_id": run_id(context.node_id).decode(),
        "mufakat_version": VERSION,
        "mufakat_node": context.node_id,
        "tcp_port": context.settings.redis_port,
        "os": f"{platform.system()} {platform.release()} {platform.machine()}",
        "arch_bits": sys.maxsize.bit_length() + 1,
        "process_id": os.getpid(),
        "server_time_usec": context.host_state.wall_clock.now_us(),
        "uptime_in_seconds": uptime_s,
        "uptime_in_days": uptime_s // 86_400,
    }


def _clients(session: Session) -> Fields:
    local = local_redis(session.call.context)
    sessions = local.sessions
    return {
        "connected_clients": len(sessions),
        "blocked_clients": len(local.waiters),
        "maxclients": _statistics(session).clients_max,
        "tracking_clients": len([each for each in sessions if each.tracked is not None]),
        "pubsub_clients": len([each for each in sessions if each.subscriptions]),
        "watching_clients": len([each for each in sessions if each.watch is not None]),
    }


def _memory(session: Session) -> Fields:
    store, page_bytes = _store(session), os.sysconf("SC_PAGE_SIZE")
    sizes = {"used_memory": store.statistics().bytes, "used_memory_peak": _statistics(session).peak_bytes()}
    if resident := resident_bytes():
        sizes["used_memory_rss"] = resident
    sizes["total_system_memory"] = page_bytes * os.sysconf("SC_PHYS_PAGES")
    sizes["maxmemory"] = store.limits.in_force["bytes_max"]
    return {
        **sizes,
        "maxmemory_policy": store.policy.redis_name,
        "mufakat_evicts": store.policy.evicts,
        **{f"{name}_human": _human(size) for name, size in sizes.items()},
    }


def _human(size: int) -> str:
    power = min(5, max(0, size.bit_length() - 1) // 10)
    return f"{size / 1024**power:.2f}{'BKMGTP'[power]}" if power else f"{size}B"


def _persistence(session: Session) -> Fields:
    is_failing = session.call.node().status().disk_full
    return {"loading": 0, "aof_enabled": 1, "aof_last_write_status": "err" if is_failing else "ok"}


def _stats(session: Session) -> Fields:
    statistics = _statistics(session)
    totals = statistics.totals()
    return {name: totals[name, ""] for name in _COUNTERS} | {"instantaneous_ops_per_sec": statistics.commands_per_s}


def _cpu(session: Session) -> Fields:
    times = os.times()
    return {"used_cpu_sys": f"{times.system:.6f}", "used_cpu_user": f"{times.user:.6f}"}


def _commandstats(session: Session) -> Fields:
    totals, fields = _statistics(session).totals(), {}
    for name in sorted({name for counter, name in totals if counter in ("calls", "rejected_calls")}):
        calls, usec = totals["calls", name], totals["usec", name]
        fields[f"cmdstat_{name}"] = (
            f"calls={calls},usec={usec},usec_per_call={usec / (calls or 1):.2f},"
            f"rejected_calls={totals['rejected_calls', name]},failed_calls={totals['failed_calls', name]}"
        )
    return fields


def _errorstats(session: Session) -> Fields:
    totals = sorted(_statistics(session).totals().items())
    return {f"errorstat_{code}": f"count={count}" for (counter, code), count in totals if counter == "errors"}


def _keyspace(session: Session) -> Fields:
    store, call, fields = _store(session), session.call, {}
    now_ms = call.node().cluster_time_ms()
    for database in range(DATABASES):
        if keys := count_keys(store, database, call.key_prefixes):
            if call.is_limited:
                expires, mean_ms = _sampled_expiries(store, ranges_of(database, call.key_prefixes), keys, now_ms)
            else:
                expires, mean_ms = store.expiring(database, now_ms)
            fields[f"db{database}"] = f"keys={keys},expires={expires},avg_ttl={mean_ms}"
    return fields


def _sampled_expiries(store: LineStore, ranges: NameRanges, keys: int, now_ms: int) -> tuple[int, int]:
    """Works like `LineStore.expiring`, which has no counts by prefix. Estimates above `SAMPLED_KEYS_MAX` keys."""
    _, names = scan_page(store, ranges, 0, SAMPLED_KEYS_MAX)
    lines = (line for name in names if (line := store.line_at(name)) is not None)
    ttls_ms = [max(0, end_ms - now_ms) for line in lines if (end_ms := store.deadline_of(line)) is not None]
    return (round(keys * len(ttls_ms) / len(names)), sum(ttls_ms) // len(ttls_ms)) if ttls_ms else (0, 0)


_SECTIONS: dict[str, Callable[[Session], Fields]] = {
    "Server": _server,
    "Clients": _clients,
    "Memory": _memory,
    "Persistence": _persistence,
    "Stats": _stats,
    "Replication": replication_of,
    "CPU": _cpu,
    "Modules": lambda _: {},
    "Commandstats": _commandstats,
    "Errorstats": _errorstats,
    "Cluster": lambda _: {"cluster_enabled": 0},
    "Keyspace": _keyspace,
}


@connection("info", -1)
def info(session: Session, arguments: Arguments) -> Any:
    wanted, texts = {name.lower() for name in arguments[1:]} or {b"default"}, []
    for title, fields_of in _SECTIONS.items():
        is_default = b"default" in wanted and title != "Commandstats"
        if is_default or wanted & {b"all", b"everything", title.lower().encode()}:
            try:
                lines = [f"{key}:{value}\r\n" for key, value in fields_of(session).items()]
            except StateDropped:
                raise session.call.node().why_no_leader() from None
            texts.append(f"# {title}\r\n{''.join(lines)}")
    return "\r\n".join(texts).encode()


@data("memory", -2, (2, 2, 1), subcommands=_MEMORY)
def memory(staged: StagedChanges, arguments: Arguments) -> Any:
    """`USAGE` returns how many bytes of the cache's memory limit a key uses, without its invalidation tags."""
    subcommand = arguments[1].upper()
    if subcommand == b"HELP":
        return help_of("MEMORY", _MEMORY)
    if subcommand == b"STATS":
        return _memory_stats(staged)
    integer(options(arguments[3:], valued="SAMPLES").get("SAMPLES", b"0"))
    stored = staged.stored(arguments[2])
    return None if stored is None else LINE_OVERHEAD_BYTES + len(arguments[2]) + len(stored)


def _memory_stats(staged: StagedChanges) -> dict[bytes, Any]:
    if staged.call is not None:
        staged.call.check_unlimited("the memory of the whole cache")
    found = replica_of(staged.context).machine.inner.store.statistics()
    overhead = LINE_OVERHEAD_BYTES * found.lines
    return {
        b"total.allocated": found.bytes,
        b"overhead.total": overhead,
        b"keys.count": found.lines,
        b"keys.bytes-per-key": found.bytes // (found.lines or 1),
        b"dataset.bytes": found.bytes - overhead,
        b"dataset.percentage": 100 * (found.bytes - overhead) / (found.bytes or 1),
    }
