"""Imports keys of all types from Redis while the cache's leader is killed, and exports them into a new Redis.

    python -m bench.transfer [--keys 1000000] [--server PATH]      (`make bench-transfer`)

The exit code is 1 unless both servers report the same `DEBUG DIGEST`, expiries and stream groups.
"""

import argparse
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from redis import Redis, RedisError

from bench.formats import table
from bench.nodes import MUFAKAT, Nodes
from bench.program import run_program
from bench.systems import WRITE
from bench.systems.mufakat import free_addresses, leader_first
from bench.systems.programs import from_debian, running, wait_until

STEP_KEYS = 50_000
#: Of 100 keys, 50 are strings, 20 hashes, 9 each lists, sets and sorted sets, and one each a stream, a bitmap and a
#: HyperLogLog. Every third key expires, and every seventh is in database 1.
FILL = """
for i = tonumber(ARGV[1]), tonumber(ARGV[2]) do
    local key, kind = 'key:' .. i, i % 100
    redis.call('select', i % 7 == 0 and 1 or 0)
    if kind < 50 then redis.call('set', key, kind < 10 and i or string.rep(kind < 20 and '\\255' or 'x', 60) .. i)
    elseif kind < 70 then redis.call('hset', key, 'name', 'user ' .. i, 'visits', i, 'plan', 'free')
    elseif kind < 79 then redis.call('rpush', key, 'a', i, 'c', i + 1)
    elseif kind < 88 then redis.call('sadd', key, i, i + 1, kind < 84 and 7 or 'text')
    elseif kind < 97 then redis.call('zadd', key, i / 7, 'a', -i, 'b', 0, 'c')
    elseif kind == 97 then redis.call('setbit', key, i % 4096, 1)
    elseif kind == 98 then redis.call('pfadd', key, i, 'a', 'b')
    else
        for number = 1, 3 do redis.call('xadd', key, '*', 'number', number) end
        redis.call('xgroup', 'create', key, 'workers', 0)
        redis.call('xreadgroup', 'group', 'workers', 'one', 'count', 2, 'streams', key, '>')
    end
    if i % 3 == 0 then redis.call('pexpire', key, 86400000 + i) end
end
"""
#: `DEBUG DIGEST` covers neither the dates of expiries nor stream groups.
DETAILS = """
local digest = ''
for i = tonumber(ARGV[1]), tonumber(ARGV[2]) do
    local key = 'key:' .. i
    redis.call('select', i % 7 == 0 and 1 or 0)
    local pending = i % 100 == 99 and cjson.encode(redis.call('xinfo', 'stream', key, 'full')[18]) or ''
    digest = redis.sha1hex(digest .. redis.call('pexpiretime', key) .. pending)
end
return digest
"""


@contextmanager
def redis_in(folder: Path, program: Path, port: int) -> Iterator[Redis]:
    """Runs a server, which loads the file `dump.rdb` if the folder has one."""
    options = "--bind", "127.0.0.1", "--port", str(port), "--save", "", "--enable-debug-command", "local"
    client = Redis("127.0.0.1", port, socket_timeout=None, protocol=2)

    def has_loaded() -> bool:
        with suppress(RedisError):
            return bool(client.ping())
        return False

    with running((program, *options), folder / "redis.log"):
        wait_until(has_loaded, "Redis")
        yield client


def in_steps(client: Redis, script: str, keys: int) -> list[Any]:
    return [client.eval(script, 0, first, min(first + STEP_KEYS, keys) - 1) for first in range(0, keys, STEP_KEYS)]


def digest_of(client: Redis, keys: int) -> tuple[str, list[Any]]:
    digest = client.execute_command("DEBUG", "DIGEST")  # type: ignore[no-untyped-call]  # untyped in redis-py
    return digest.decode(), in_steps(client, DETAILS, keys)


def import_with_kill(nodes: Nodes, ports: list[int], command: list[str], keys: int) -> None:
    """Kills the leader when it has a third of the keys, and starts it again."""
    leader = nodes.addresses.index(leader_first(nodes.addresses, WRITE)[0])
    client = Redis(port=ports[leader], socket_timeout=None)
    with subprocess.Popen(command) as process:
        # redis-py declares that a reply may be awaitable.
        while process.poll() is None and (copied := client.dbsize()) < keys // 3:  # type: ignore[operator]
            time.sleep(0.1)
        if process.poll() is None:
            nodes.kill(leader)
            print(f"-- Killed the leader, {nodes.ids[leader]}, at {copied:,} keys in database 0.", flush=True)
            nodes.start(leader)
    if process.returncode:
        raise SystemExit("The import has failed.")


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.transfer", description=__doc__.splitlines()[0])
    parser.add_argument("--keys", type=int, default=1_000_000, help="keys in the source [%(default)s]")
    parser.add_argument("--server", type=Path, help="a redis-server 7 or later [the one on PATH]")
    options = parser.parse_args()
    program, keys = options.server or from_debian("redis-server", "redis-server"), options.keys
    addresses = free_addresses(7)
    *ports, redis_port = [port for _, port in addresses[3:]]
    urls = ["--node", ",".join(f"http://{host}:{port}" for host, port in addresses[:3])]
    with TemporaryDirectory(prefix="mufakat-bench-") as name:
        home = Path(name)
        nodes = Nodes(home, addresses[:3], redis_ports=ports)
        with redis_in(home, program, redis_port) as source, nodes.running():
            in_steps(source, FILL, keys)
            before = digest_of(source, keys)
            url = f"redis://127.0.0.1:{redis_port}"
            began = time.monotonic()
            import_with_kill(nodes, ports, [str(MUFAKAT), "import", url, "--configure", *urls], keys)
            imported = time.monotonic()
            subprocess.run([MUFAKAT, "export", home / "dump.rdb", *urls], check=True)
            exported = time.monotonic()
        with redis_in(home, program, redis_port) as copy:
            after = digest_of(copy, keys)
    rows = [["import", f"{imported - began:.0f} s"], ["export", f"{exported - imported:.0f} s"]]
    rows += [["digest of the source", before[0]], ["digest of the new Redis", after[0]]]
    rows.append(["expiry dates and stream groups", "equal" if before[1] == after[1] else "different"])
    print("\n" + table([f"{keys:,} keys", "result"], rows))
    return int(before != after)


if __name__ == "__main__":
    run_program(main)
