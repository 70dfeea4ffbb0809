"""Provides a new cluster for each test, because the tests kill nodes."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster.tools import Cluster, running_cluster, wait_raised


@pytest.fixture
def combined(tmp_path: Path) -> Iterator[Cluster]:
    """Three nodes that have reached the current log version, and so support all commands."""
    with running_cluster(tmp_path / "home") as running:
        for port in running.ports():
            wait_raised(port)
        yield running
