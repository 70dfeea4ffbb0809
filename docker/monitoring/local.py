"""Runs Prometheus for the local cluster: `python -m docker.monitoring.local` (`make monitoring`).

Nodes that are added later are also scraped. Prometheus stores its data in the cluster's folder.
"""

import argparse
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from docker.monitoring.server import HOST, PORT, MonitoringFailed, prometheus, write_settings, write_targets
from mufakat_cli.advice import advice
from mufakat_server.common.settings.parsers import join_address
from mufakat_server.services.tools.launcher.access import Access, access
from mufakat_server.services.tools.launcher.commands.up_and_down import LauncherContext
from mufakat_server.services.tools.launcher.errors import ClusterError
from mufakat_server.services.tools.launcher.processes import is_port_free

#: The scrape interval, and the interval at which the list of nodes is refreshed.
INTERVAL, LOOK_SECONDS = "2s", 5.0


def watch(surroundings: LauncherContext, folder: Path, port: int) -> None:
    """Runs Prometheus until this process is interrupted.

    Raises:
        ClusterError: No cluster is running.
        MonitoringFailed: Prometheus is not installed or has exited.
    """
    credentials = follow(surroundings, folder)
    if not is_port_free(HOST, port):
        raise MonitoringFailed(f"Port {port} is already in use. Choose another: `make monitoring PORT={port + 5}`.")
    write_settings(folder, token=credentials.token or "", ca=credentials.ca, interval=INTERVAL)
    with prometheus(folder, port) as (server, process):
        print(
            f"Prometheus scrapes the cluster: http://{server.address}/\n"
            f"Alerts:                         http://{server.address}/alerts\n"
            f"`make dashboard-pictures{'' if port == PORT else f' PORT={port}'}` draws the dashboards. "
            "Press Ctrl-C to stop."
        )
        while True:
            try:
                process.wait(LOOK_SECONDS)
            except subprocess.TimeoutExpired:
                # Keep the previous targets while the cluster is down.
                with suppress(ClusterError):
                    follow(surroundings, folder)
            else:
                raise MonitoringFailed(f"Prometheus has exited; {folder / 'prometheus.log'} says why.")


def follow(surroundings: LauncherContext, folder: Path) -> Access:
    """Writes the current nodes to the targets file. Returns the token and TLS settings for reaching them."""
    backend = surroundings.require_backend()
    credentials = access(backend.cluster.settings)
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    nodes = {node.id: join_address(*backend.address(node)) for node in backend.topology.nodes}
    scheme = "https" if credentials.is_encrypted else "http"
    write_targets(folder, backend.cluster.id, nodes, scheme=scheme)
    return credentials


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--port", type=int, default=PORT, help=f"port of Prometheus [{PORT}]")
    asked = parser.parse_args()
    surroundings = LauncherContext.from_environ()
    # Handle SIGTERM like Ctrl-C, so that Prometheus stops together with this process.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        watch(surroundings, surroundings.home.root / "monitoring", asked.port)
    except KeyboardInterrupt:
        print()
    except (ClusterError, MonitoringFailed) as error:
        print(advice(str(error)), file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
