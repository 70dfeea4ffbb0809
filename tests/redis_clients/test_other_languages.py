"""Tests Redis clients of other languages while the leader is killed. See `tests/languages.py`.

Each client is a small program with these arguments: the Sentinel master name, the number of keys to write, the lock
timeout in ms, and the Sentinel addresses. It prints the acknowledged writes and the intervals in which it held the
lock.
"""

from pathlib import Path

import pytest
from redis import Redis

from tests.languages import Program, make_program
from tests.redis_clients.work import LOCK_SECONDS, ROUNDS, judge, redis_ports

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.fixture(params=["node", "go", "java"])
def program(request: pytest.FixtureRequest, tmp_path: Path) -> Program:
    return make_program(Path(__file__).parent / request.param, tmp_path / "program")


def test_clients_of_other_languages_fail_over_with_sentinel(program, combined):
    victim, ports = combined.leader("cache"), redis_ports(combined)
    given = [victim, str(ROUNDS), str(LOCK_SECONDS * 1000), *(f"127.0.0.1:{port}" for port in ports.values())]

    told = program.work_while_a_node_dies(combined, victim, given)

    survivor = next(port for node, port in ports.items() if node != victim)
    judge(Redis(port=survivor), told["lines"], told["held"])
