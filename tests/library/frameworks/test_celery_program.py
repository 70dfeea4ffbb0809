"""Runs `celery_program.py` with prefork workers on Mufakat and on Redis.

`pytest tests/library/frameworks/test_celery_program.py -rP --show-capture=log` prints the results.
"""

import json
import shutil
import signal
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from mufakat_server.services.tools.launcher.redis_ports import redis_port
from tests.cluster.tools import Cluster
from tests.library.adapters import addresses_of
from tests.library.brokers import BROKERS, redis_server, url_of
from tests.library.frameworks.celery_runs import EXPECTED, PROGRAM, result_of, run_everything, start_sender, worker

pytestmark = pytest.mark.cluster


@pytest.fixture
def install(running: Cluster, tmp_path: Path) -> Iterator[Callable[..., Path]]:
    """Returns a function that creates a folder with the program and its settings for one broker."""
    with ExitStack() as servers:

        def folder_for(broker: str, **options: float) -> Path:
            folder = tmp_path / broker
            folder.mkdir()
            if broker == "redis":
                url = backend = servers.enter_context(redis_server(folder))
            else:
                # Chords need a result backend other than `rpc://`. Use the cluster's own Redis port.
                url, backend = url_of(addresses_of(running)), f"redis://127.0.0.1:{redis_port_of(running)}/0"
            shutil.copy(PROGRAM, folder / "program.py")
            (folder / "settings.json").write_text(json.dumps({"broker": url, "backend": backend, "options": options}))
            return folder

        yield folder_for


def redis_port_of(cluster: Cluster) -> int:
    return redis_port(cluster.backend.cluster, cluster.backend.topology.nodes[0])


@pytest.mark.nightly
@pytest.mark.parametrize("broker", BROKERS)
def test_celery_program_has_equal_results_on_mufakat_and_on_redis(install, broker):
    """tests/access/test_libraries.py runs the program in `.ci/run`."""
    assert EXPECTED == run_everything(install(broker))


@pytest.mark.nightly
@pytest.mark.parametrize("broker", BROKERS)
def test_next_worker_completes_the_task_of_a_killed_worker(install, broker):
    # The last two options make a worker on Redis look for abandoned tasks every second.
    folder = install(broker, visibility_timeout=2, unacked_restore_interval=1, unacked_restore_throttle=1)
    with worker(folder, "one", 1, "general") as first, start_sender(folder, "killed_worker") as sender:
        assert -signal.SIGKILL == first.wait(60)

        with worker(folder, "two", 1, "general"):
            assert {"redelivered": True} == result_of(sender)
