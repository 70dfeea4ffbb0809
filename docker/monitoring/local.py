"""Watch the cluster that runs on this machine: `python -m docker.monitoring.local` (`make monitoring`).

It follows the cluster: nodes that are added are watched, too. What was seen is kept in the cluster's folder.
"""

import argparse
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from docker.monitoring.server import HOST, PORT, MonitoringFailed, prometheus, write_settings, write_targets
from mufakat_server.common.parsers import join_address
from mufakat_server.services.launcher.access import Access
from mufakat_server.services.launcher.calls import Calls
from mufakat_server.services.launcher.errors import ClusterError
from mufakat_server.services.launcher.lifecycle import Surroundings
from mufakat_server.services.launcher.processes import is_port_free

#: How often Prometheus asks the nodes, and how often we look which there are.
INTERVAL, LOOK_SECONDS = "2s", 5.0


def watch(surroundings: Surroundings, folder: Path, port: int) -> None:
    """Run Prometheus until somebody ends it.

    Raises:
        ClusterError: no cluster is up.
        MonitoringFailed: Prometheus is not there, or ends.
    """
    access = follow(surroundings, folder)
    if not is_port_free(HOST, port):
        raise MonitoringFailed(f"Port {port} is taken by another program. Choose one: `make monitoring PORT=9095`.")
    write_settings(folder, token=access.token or "", ca=access.ca, interval=INTERVAL)
    with prometheus(folder, port) as (server, process):
        print(
            f"Prometheus watches the cluster: http://{server.address}/\n"
            f"Alerts:                         http://{server.address}/alerts\n"
            f"`make dashboard-pictures{'' if port == PORT else f' PORT={port}'}` draws the dashboards. "
            "Ctrl-C ends this."
        )
        while True:
            try:
                process.wait(LOOK_SECONDS)
            except subprocess.TimeoutExpired:
                # While the cluster is down, its nodes are still to be watched.
                with suppress(ClusterError):
                    follow(surroundings, folder)
            else:
                raise MonitoringFailed(f"Prometheus has ended; {folder / 'prometheus.log'} says why.")


def follow(surroundings: Surroundings, folder: Path) -> Access:
    """Tell Prometheus which nodes there are; returns how they are reached."""
    backend = surroundings.require_backend()
    calls = Calls(backend)
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    nodes = {node.id: join_address(*calls.address(node)) for node in backend.topology.nodes}
    scheme = "https" if calls.access.is_encrypted else "http"
    write_targets(folder, backend.cluster.id, nodes, scheme=scheme)
    return calls.access


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--port", type=int, default=PORT, help=f"where Prometheus listens [{PORT}]")
    asked = parser.parse_args()
    surroundings = Surroundings.of_this_shell()
    # Prometheus is to end with this process, however that is ended.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        watch(surroundings, surroundings.home.root / "monitoring", asked.port)
    except KeyboardInterrupt:
        print()
    except (ClusterError, MonitoringFailed) as error:
        print(error, file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
