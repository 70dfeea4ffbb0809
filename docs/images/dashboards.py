"""Draws the dashboard images for the docs, from a cluster under load in which one node is killed and restarted.

    python -m docs.images.dashboards   (`make screenshots`)
"""

import tempfile
import time
from pathlib import Path

from docker.monitoring.pictures import draw_all
from docker.monitoring.server import HOST, prometheus, write_settings, write_targets
from mufakat_server.services.launcher.lifecycle import Request, up
from mufakat_server.services.launcher.nodes import kill_nodes, start_nodes
from tests.cluster.tools import Cluster, cluster_in, free_port, free_port_offset
from tests.monitoring.traffic import background_traffic

FOLDER = Path(__file__).parent
#: Drawn period, the fraction of it before the lock leader is killed, and the fraction that the node is down.
SECONDS, UNTIL_KILLED, DOWN = 240.0, 0.4, 0.2
#: Extra time at the start, because a rate needs earlier samples.
BEFORE_SECONDS = 15.0
INTERVAL = "2s"
#: Longer election timeouts, because three nodes, their clients and Prometheus share one host.
PATIENT = {"MUFAKAT_ELECTION_TIMEOUT_MIN_MS": "1500", "MUFAKAT_ELECTION_TIMEOUT_MAX_MS": "3000"}


def main() -> None:
    with tempfile.TemporaryDirectory() as name, cluster_in(Path(name) / "cluster", PATIENT) as surroundings:
        request = Request("combined", "local", free_port_offset("combined"))
        site = Cluster(surroundings, up(surroundings, request), request.port_offset)
        folder = Path(name) / "prometheus"
        write_settings(folder, interval=INTERVAL)
        nodes = site.backend.topology.nodes
        write_targets(folder, "example", {node.id: f"{HOST}:{node.client_port}" for node in nodes})
        with prometheus(folder, free_port()) as (server, _), background_traffic(site.ports()):
            time.sleep(BEFORE_SECONDS + SECONDS * UNTIL_KILLED)
            killed = site.leader("lock")
            kill_nodes(surroundings, (killed,))
            time.sleep(SECONDS * DOWN)
            start_nodes(surroundings, (killed,))
            time.sleep(SECONDS * (1 - UNTIL_KILLED - DOWN))
            for path in draw_all(server, FOLDER, SECONDS, prefix="dashboard-"):
                print(path.relative_to(Path.cwd()))


if __name__ == "__main__":
    main()
