"""Fixtures for clusters of containers. The tests are skipped, with the reason, if containers are unavailable."""

import os
import subprocess
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from mufakat_server.services.tools.launcher.backends.docker_engine import detect_engine
from mufakat_server.services.tools.launcher.commands.up_and_down import LauncherContext, UpOptions, down, up
from mufakat_server.services.tools.launcher.home import Home, Record, new_cluster
from tests.cluster.tools import NODES, Cluster, free_port_offset

#: The Compose project name. It separates the tests' containers and volumes from those of a real cluster.
PROJECT = "mufakat-test"

#: Compose must use the same engine as the `docker` commands of the tests, so it gets DOCKER_HOST and the like.
ENVIRON = {
    **{name: value for name, value in os.environ.items() if name == "PATH" or name.startswith("DOCKER_")},
    "COMPOSE_PROJECT_NAME": PROJECT,
}

BASE_IMAGE_DEFAULT = "python:3.14-slim"

#: The name of the image that the compose files build.
IMAGE = "mufakat:local"


def _has_image(*command: str) -> bool:
    try:
        done = subprocess.run(("docker", *command), capture_output=True, timeout=120, check=False)
    except subprocess.TimeoutExpired:
        return False
    return done.returncode == 0


@pytest.fixture(scope="session")
def base_image() -> str:
    """Returns the name of an available base image. Skips the test if none is available."""
    engine = detect_engine()
    if isinstance(engine, str):
        pytest.skip(f"containers cannot be used: {engine}")
    name = os.environ.get("MUFAKAT_BASE_IMAGE") or BASE_IMAGE_DEFAULT
    if not (_has_image("image", "inspect", name) or _has_image("pull", "--quiet", name)):
        pytest.skip(f"the base image {name} cannot be fetched; MUFAKAT_BASE_IMAGE can name a local image")
    return name


@pytest.fixture(scope="session")
def built_image(tmp_path_factory: pytest.TempPathFactory, base_image: str) -> str:
    """Builds the image once for all clusters, as `mufakat up` does, and returns its name."""
    environ = {**ENVIRON, "MUFAKAT_BASE_IMAGE": base_image}
    surroundings = LauncherContext(Home(tmp_path_factory.mktemp("built")), environ)
    record = Record("docker", "combined", free_port_offset("combined"))
    surroundings.backend(replace(new_cluster(), record=record)).prepare()
    return IMAGE


def _running(folder: Path, image: str, topology: str) -> Iterator[Cluster]:
    environ = {**ENVIRON, "MUFAKAT_IMAGE": image}
    surroundings = LauncherContext(Home(folder), environ)
    request = UpOptions(topology, "docker", free_port_offset(topology))
    try:
        yield Cluster(surroundings, up(surroundings, request), request.port_offset)
    finally:
        if surroundings.home.record() is not None:
            down(surroundings, wipe=True)


@pytest.fixture(scope="module")
def shared_combined(tmp_path_factory: pytest.TempPathFactory, built_image: str) -> Iterator[Cluster]:
    """Runs three containers with all three services each. Startup is slow, so the tests of a module share them."""
    yield from _running(tmp_path_factory.mktemp("combined"), built_image, "combined")


@pytest.fixture
def combined(shared_combined: Cluster) -> Cluster:
    """Returns the shared cluster, after restarting any nodes that an earlier test stopped."""
    shared_combined.start(*NODES)
    return shared_combined


@pytest.fixture
def separated(tmp_path: Path, built_image: str) -> Iterator[Cluster]:
    """Runs nine containers, three for each service."""
    yield from _running(tmp_path / "home", built_image, "separated")
