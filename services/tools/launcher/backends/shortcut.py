"""Writes the file with which the client commands find the local cluster (`mufakat_cli.shortcut`)."""

import os
from contextlib import suppress
from dataclasses import replace

import msgspec

from mufakat_cli.shortcut import Shortcut, read_shortcut, stamp_of
from mufakat_server.common.settings.parsers import join_address
from mufakat_server.common.settings.token_file import FILE_VARIABLE

from ..access import access
from ..errors import ClusterError
from ..home import Home, write_file
from .backend import Backend
from .local import LocalBackend


def keep_shortcut(home: Home, backend: Backend) -> None:
    """Updates the shortcut of a cluster that is up. A failure is ignored, because only speed depends on the file."""
    cluster = backend.cluster
    # The secrets of a token file must not be copied to another place.
    if not cluster.id or cluster.settings.get(FILE_VARIABLE):
        return
    with suppress(OSError, ClusterError):
        stamp, found = stamp_of(str(home.root)), access(cluster.settings)
        scheme = "https" if found.is_encrypted else "http"
        nodes = {
            f"{scheme}://{join_address(*backend.address(node))}": (
                node.id,
                os.path.abspath(backend.data_dir(node)) if isinstance(backend, LocalBackend) else None,
            )
            for node in backend.topology.nodes
        }
        shortcut = Shortcut(stamp, cluster.id, nodes, found.token, found.ca or None)
        # Another command may have changed the cluster since the backend was created.
        is_current = replace(home.require_cluster(), state=cluster.state) == cluster
        if is_current and shortcut != read_shortcut(str(home.root)):
            write_file(home.shortcut_path, msgspec.json.encode(shortcut).decode(), mode=0o600)
