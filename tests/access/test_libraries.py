"""Tests that the libraries that invent their own names work with a token that has prefixes."""

import json
import shutil
from pathlib import Path

import pytest
from taskiq import TaskiqResult

from mufakat.taskiq import MufakatResultBackend
from tests.access.tools import LIMITED, SECOND
from tests.library import test_celery_program
from tests.redis_clients.work import redis_ports

pytestmark = pytest.mark.cluster


@pytest.mark.long
def test_celery_program_needs_no_name_outside_its_prefix(cluster, tmp_path):
    settings = {
        "broker": f"mufakat://:{LIMITED.secret}@127.0.0.1:{cluster.port('node1')}//",
        "backend": f"redis://:{LIMITED.secret}@127.0.0.1:{redis_ports(cluster)['node1']}/5",
        "options": {"name_prefix": SECOND},
        "backend_options": {"global_keyprefix": SECOND},
    }
    (tmp_path / "settings.json").write_text(json.dumps(settings))
    shutil.copy(Path(test_celery_program.__file__).with_name("celery_program.py"), tmp_path / "program.py")

    assert test_celery_program.run_everything(tmp_path) == test_celery_program.EXPECTED


async def test_taskiq_stores_results_under_its_prefix(site):
    backend = MufakatResultBackend(site.url, token=LIMITED.secret, prefix=SECOND)
    try:
        await backend.set_result("7", TaskiqResult(is_err=False, return_value=42, execution_time=0))

        assert (await backend.get_result("7")).return_value == 42
    finally:
        await backend.shutdown()
