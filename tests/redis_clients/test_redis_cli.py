"""Tests redis-cli, as it is used interactively and in shell scripts."""

import shutil
import subprocess

import pytest

from tests.cluster.tools import kill_process_of
from tests.redis_clients.work import redis_ports

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.skipif(not shutil.which("redis-cli"), reason="redis-cli is not installed"),
]


def test_redis_cli_keeps_working_after_a_leader_failure(combined):
    victim = combined.leader("cache")
    port = next(port for node, port in redis_ports(combined).items() if node != victim)

    def cli(*words: str, lines: str = "") -> list[str]:
        done = subprocess.run(
            ["redis-cli", "-p", str(port), *words],
            input=lines,
            capture_output=True,
            text=True,
            timeout=30,
            check=True,
        )
        return done.stdout.splitlines()

    assert ["OK"] == cli("SET", "greeting", "halo dunia")
    assert ["OK", "QUEUED", "QUEUED", "1", "OK"] == cli(lines="MULTI\nINCR visits\nSET page:1 home\nEXEC\n")
    kill_process_of(combined, victim)
    assert ["2"] == cli("INCR", "visits")
    assert ["halo dunia"] == cli("-3", "GET", "greeting")
    assert ["page:1"] == cli("--scan", "--pattern", "page:*")
    assert "There are no lists here" in " ".join(cli("LPUSH", "jobs", "1"))
