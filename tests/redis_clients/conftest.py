"""Provides a new cluster for each test, because the tests kill nodes."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from django.conf import settings

from tests.cluster.tools import Cluster, running_cluster, wait_raised


@pytest.fixture
def combined(tmp_path: Path) -> Iterator[Cluster]:
    """Three nodes that have reached the current log version, and so support all commands."""
    with running_cluster(tmp_path / "home") as running:
        for port in running.ports():
            wait_raised(port)
        yield running


@pytest.fixture(autouse=True)
def django() -> None:
    """Configures Django with its default settings, which the cache backends read."""
    if not settings.configured:
        settings.configure()
