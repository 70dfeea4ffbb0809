"""Tests Celery with kombu's SQS transport."""

import os
from pathlib import Path

import pytest

from tests.cluster.tools import kill_process_of, wait_until
from tests.languages import fetch_python
from tests.library.adapters import Process
from tests.sqs_clients.tasks import note
from tests.sqs_clients.work import settings_for

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]

ROOT = Path(__file__).parents[2]
TASKS = 50


@pytest.fixture(scope="module")
def curl(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Installs pycurl, a platform-specific package that kombu's workers need for SQS."""
    return fetch_python("pycurl==7.49.1", tmp_path_factory.mktemp("curl"))


def test_all_tasks_run_despite_a_leader_failure(curl, combined, tmp_path, monkeypatch):
    victim = combined.leader("queue")
    port = combined.ports(without=victim)[0]
    environ = {
        **settings_for(port),
        "CELERY_BROKER_URL": f"sqs://any:any@127.0.0.1:{port}",
        "PYTHONPATH": os.pathsep.join((str(curl), str(ROOT), str(ROOT / "clients" / "python"))),
    }
    for name, value in environ.items():
        monkeypatch.setenv(name, value)

    with Process(tmp_path, "celery", "-A", "tests.sqs_clients.tasks", "worker", "--concurrency", "1"):
        for number in range(TASKS):
            if number == TASKS // 2:
                wait_until(lambda: list(tmp_path.glob("*.done")))
                kill_process_of(combined, victim)
            note.delay(number)
        wait_until(lambda: len(list(tmp_path.glob("*.done"))) == TASKS)
