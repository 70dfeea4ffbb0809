"""Finds the container of a node."""

from mufakat_server.services.tools.launcher.backends.docker_engine import call_docker
from tests.docker.conftest import PROJECT


def container_of(node_id: str) -> str:
    """Returns the id of the node's container."""
    labels = (f"com.docker.compose.project={PROJECT}", f"com.docker.compose.service={node_id}")
    return call_docker("ps", "--all", "--quiet", *(f"--filter=label={each}" for each in labels)).strip()
