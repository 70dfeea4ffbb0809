"""Tests the AWS SDKs of several languages while the leader is killed. See `tests/languages.py`.

Each SDK runs in a small program that gets a queue URL and the number of messages to delete. After an error, the
program simply continues, so all retries are done by the SDK. It prints the messages that it sent, received and
deleted.

An SDK uses a single address, so the test connects it to a follower. If that node failed, the SDK could only wait
for its restart.
"""

from pathlib import Path

import pytest

from tests.languages import Program, make_program
from tests.sqs_clients.work import ROUNDS, client_of, create_queue, judge, settings_for, take_all

pytestmark = pytest.mark.cluster


@pytest.fixture(
    params=[
        pytest.param(language, marks=pytest.mark.long if language == "python" else pytest.mark.nightly)
        for language in ("python", "node", "go", "java")
    ]
)
def program(request: pytest.FixtureRequest, tmp_path: Path) -> Program:
    return make_program(Path(__file__).parent / request.param, tmp_path / "program")


def test_leader_failure_loses_no_acknowledged_message(program, combined):
    victim = combined.leader("queue")
    port = combined.ports(without=victim)[0]
    sqs = client_of(port)
    queue = create_queue(sqs, "work")

    told = program.work_while_a_node_dies(combined, victim, [queue, str(ROUNDS)], settings_for(port))

    judge(told, take_all(sqs, queue))
