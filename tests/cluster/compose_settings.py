"""Computes the environment that Compose gives a node, without Docker."""

import re
from functools import cache
from pathlib import Path
from typing import Any

import yaml

from mufakat_server.services.tools.launcher.backends.compose_files import compose_files
from mufakat_server.services.tools.launcher.home import Home
from mufakat_server.services.tools.launcher.topology import Node, Topology

SHARED_VOLUME = "/var/lib/mufakat-shared"


def container_environ(folder: Path, topology: Topology, node_id: str, shell: dict[str, str]) -> dict[str, str]:
    """Returns the variables of an initial node, or of the added `node4`. `folder` replaces the shared volume."""
    grown = topology.with_added((Node("node4", topology.nodes[0].groups, 8004),))
    file = compose_files(Home(folder), grown, 0)[node_id in grown.added]
    written = _services(file.read_text().replace(SHARED_VOLUME, str(folder)))[node_id]["environment"]
    passed = {name: shell.get(name, "") if text is None else str(text) for name, text in written.items()}
    # The image sets the first variable.
    return {"MUFAKAT_LISTEN_HOST": "0.0.0.0"} | {name: _interpolated(text, shell) for name, text in passed.items()}


@cache
def _services(text: str) -> dict[str, Any]:
    return yaml.safe_load(text)["services"]


def _interpolated(text: str, shell: dict[str, str]) -> str:
    """Replaces `${NAME:-default}` as Compose does."""
    return re.sub(r"\$\{(\w+):-(.*?)\}", lambda found: shell.get(found[1]) or found[2], text)
