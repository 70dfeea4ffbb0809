"""Tests `INFO` and `MEMORY STATS`, and the tools that read them."""

import asyncio
import re
import shutil
import socket
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import aiohttp
import pytest
from prometheus_client.parser import text_string_to_metric_families

from mufakat_server.services.protocols.redis.parts import local_redis
from tests.services.protocols.redis.token_tools import CLIENT, LIMITED, READER, connect_as, require_tokens
from tests.tiers import REDIS_7_4, needs_redis_7_4

EXPORTER = shutil.which("prometheus-redis-exporter") or shutil.which("redis_exporter")


async def info(client, *sections):
    return dict(re.findall(r"^(\w+):(.*)\r$", (await client("info", *sections)).decode(), re.MULTILINE))


def advance_clock(redis, seconds):
    """Moves the clock of the first node, and returns its statistics."""
    context = redis.cluster.hosts["node1"]
    now_ms = context.environment.clock_ms() + 1000 * seconds
    context.environment = replace(context.environment, clock_ms=lambda: now_ms)
    return local_redis(context).statistics


async def test_the_default_sections_have_the_fields_that_tools_read(client):
    wanted = """
        redis_version redis_mode os arch_bits process_id tcp_port uptime_in_seconds uptime_in_days connected_clients
        blocked_clients maxclients used_memory used_memory_human used_memory_peak used_memory_peak_human maxmemory
        total_system_memory total_commands_processed total_connections_received role cluster_enabled used_cpu_user
    """

    assert set(wanted.split()) - (await info(client)).keys() == set()
    assert [b"# Commandstats" in await client("info", name) for name in ("default", "ALL")] == [False, True]
    assert await client("info", "cluster", "nonsense") == b"# Cluster\r\ncluster_enabled:0\r\n"


async def test_commands_errors_hits_and_misses_are_counted(client, other):
    await client.together(("set", "k", "v"), ("set", "k", "w"), ("lpush", "k", 1))
    for words in ("get k", "get k", "get k", "get missing", "get", "nonsense"):
        await client(*words.split())

    found = await info(client, "all")

    assert re.fullmatch(r"calls=2,usec=\d+,usec_per_call=[\d.]+,.*,failed_calls=0", found["cmdstat_set"])
    assert re.fullmatch("calls=4,.*,rejected_calls=1,failed_calls=0", found["cmdstat_get"])
    assert re.fullmatch("calls=1,.*,rejected_calls=0,failed_calls=1", found["cmdstat_lpush"])
    names = "total_commands_processed keyspace_hits keyspace_misses total_error_replies errorstat_ERR"
    assert [found[name] for name in names.split()] == ["7", "3", "1", "3", "count=2"]
    assert (await info(other))["total_commands_processed"] == "0"


async def test_a_reset_restarts_the_counters_and_the_peak(redis, client):
    statistics = advance_clock(redis, 0)
    await client("set", "k", "x" * 5_000)
    statistics.measure()
    await client("del", "k")
    assert (await info(client))["used_memory_peak_human"].endswith("K")

    statistics.reset()
    await client("ping")

    found = await info(client, "all")
    assert [name for name in found if name.startswith("cmdstat")] == ["cmdstat_ping"]
    assert (found["total_commands_processed"], found["used_memory_peak_human"]) == ("1", "0B")


async def test_uptime_and_the_command_rate_follow_the_clock(redis, client):
    advance_clock(redis, 2 * 86_400).measure()
    await client.together(*[("ping",)] * 20)
    advance_clock(redis, 2).measure()

    found = await info(client)

    assert (found["uptime_in_days"], found["instantaneous_ops_per_sec"]) == ("2", "10")


async def test_expiring_keys_are_counted_by_database_also_after_a_snapshot(redis, client):
    commands = """
        set a 1 ex 100; set a 2 ex 200; set lock 1 nx ex 400; set plain 1; set kept 1 ex 5; persist kept;
        set gone 1 ex 5; del gone; rpush \x01list x; expire \x01list 600; rpush \x01list y; rename a b;
        select 1; set a 1 ex 10; set b 1 ex 30; move b 10
    """
    with redis.cluster.replica("node2").behind_a_snapshot():
        await client.together(*[words.split() for words in commands.split(";")])

    for each in (client, await redis.connect("node2")):
        assert await info(each, "keyspace") == {
            "db0": "keys=5,expires=3,avg_ttl=400000",
            "db1": "keys=1,expires=1,avg_ttl=10000",
            "db10": "keys=1,expires=1,avg_ttl=30000",
        }


async def test_memory_stats_agree_with_the_usage_of_the_keys(client):
    await client.together(("hello", 3), ("set", "k", "v" * 100))

    found = await client("memory", "stats")

    assert found[b"total.allocated"] == await client("memory", "usage", "k")
    assert (found[b"keys.count"], found[b"total.allocated"]) == (1, int((await info(client))["used_memory"]))
    assert (await client.together(("multi",), ("memory", "stats"), ("exec",)))[2] == [found]


async def test_a_token_with_prefixes_learns_nothing_about_other_keys(redis):
    require_tokens(redis)
    client = await connect_as(redis, CLIENT)
    await client.together(("mset", "own:1", 1, "own:2", 1), ("set", "foreign", 1, "ex", 9_000_000))
    limited = await connect_as(redis, LIMITED)

    assert await info(limited, "keyspace") == {"db0": "keys=2,expires=0,avg_ttl=0"}
    await client("expire", "own:1", 1_000)
    counts, mean_ms = (await info(limited, "keyspace"))["db0"].split(",avg_ttl=")
    assert (counts, 900_000 < int(mean_ms) <= 1_000_000) == ("keys=2,expires=1", True)
    assert (await limited("memory", "stats")).startswith("NOPERM")
    assert b"keys.count" in await (await connect_as(redis, READER))("memory", "stats")


async def scrape(port):
    """Runs redis_exporter against a Redis port, and returns its samples by name and label values."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"
    options = ["-redis.addr", f"127.0.0.1:{port}", "-web.listen-address", address]
    process = await asyncio.create_subprocess_exec(EXPORTER, *options)
    try:
        async with asyncio.timeout(20), aiohttp.ClientSession() as http:
            while True:
                with suppress(aiohttp.ClientConnectorError):
                    text = await (await http.get(f"http://{address}/metrics")).text()
                    break
                await asyncio.sleep(0.02)
    finally:
        process.kill()
        await process.wait()
    families = text_string_to_metric_families(text)
    return {" ".join([each.name, *each.labels.values()]).strip(): each.value for f in families for each in f.samples}


@pytest.mark.skipif(EXPORTER is None, reason="redis_exporter is not installed")
async def test_redis_exporter_reports_uptime_commands_hits_memory_and_expiring_keys(redis, client):
    await client.together(("set", "a", 1, "ex", 100), ("set", "b", 1, "ex", 300), ("set", "c", 1))
    for key in "aabx":
        await client("get", key)
    advance_clock(redis, 3_600)
    memory = await info(client, "memory")

    found = await scrape(redis.ports["node1"])

    expected = {
        "redis_up": 1,
        "redis_exporter_last_scrape_error": 0,
        "redis_commands_total set": 3,
        "redis_commands_total get": 4,
        "redis_keyspace_hits_total": 3,
        "redis_keyspace_misses_total": 1,
        "redis_memory_used_bytes": int(memory["used_memory"]),
        "redis_memory_max_bytes": int(memory["maxmemory"]),
        "redis_db_keys db0": 3,
        "redis_db_keys_expiring db0": 2,
        "redis_db_avg_ttl_seconds db0": 200,
        "redis_connected_clients": 2,
    }
    assert {name: found.get(name) for name in expected} == expected
    assert 3_600 <= found["redis_uptime_in_seconds"] < 3_660


@needs_redis_7_4
@pytest.mark.parametrize("option", ["--bigkeys", "--memkeys", "--keystats"])
async def test_redis_cli_finds_the_largest_keys(redis, client, option):
    await client.together(("set", "small", 1), ("set", "large", "x" * 500), ("rpush", "jobs", 1, 2))
    command = [Path(REDIS_7_4).with_name("redis-cli"), "-p", str(redis.ports["node1"]), option]

    process = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
    output, _ = await process.communicate()

    assert process.returncode == 0 and b'"large"' in output and b'"jobs"' in output
