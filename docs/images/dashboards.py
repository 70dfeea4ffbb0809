"""Draws four panels of the overview dashboard from Prometheus data, while a leader is killed and restarted.

python -m docs.images.dashboards   (`make screenshots`)
"""

import tempfile
import time
from pathlib import Path
from urllib.parse import urlsplit

from matplotlib.figure import Figure

import mufakat.testing
from docker.monitoring.boards import OVERVIEW
from docker.monitoring.pictures import draw_panel
from docker.monitoring.server import Prometheus, prometheus, write_settings, write_targets
from tests.cluster.tools import free_port
from tests.monitoring.traffic import background_traffic

PICTURE = Path(__file__).with_name("dashboard-overview.png")
TITLES = ("Requests by outcome", "Write latency", "CPU", "Memory")
#: Duration of each phase: before the kill, while the node is down, and after its restart.
PHASE_SECONDS = 30
#: A rate needs earlier samples, so the load also starts this much earlier than the picture.
RATE_SECONDS = 8


def draw(server: Prometheus, begin: int, down: tuple[float, float], killed: str) -> None:
    """Draws the time since `begin`, and shades the period in which the node `killed` was `down`."""
    panels = {panel.title: panel for line in OVERVIEW.lines for panel in line if panel.kind != "value"}
    figure, end = Figure(figsize=(11, 6), layout="constrained"), int(time.time())
    for axes, title in zip(figure.subplots(2, 2).flat, TITLES, strict=True):
        draw_panel(axes, panels[title], server, range(begin, end), RATE_SECONDS)
        axes.axvspan(down[0] - begin, down[1] - begin, color="black", alpha=0.07, linewidth=0)
    figure.supxlabel(f"seconds; {killed}, the leader of the locks, is down in the shaded period", fontsize=10)
    figure.savefig(PICTURE, dpi=100)


def main() -> None:
    with tempfile.TemporaryDirectory() as name, mufakat.testing.cluster() as cluster:
        folder, urls = Path(name), [urlsplit(address) for address in cluster.addresses]
        write_settings(folder, interval="2s")
        write_targets(folder, "example", {node: url.netloc for node, url in zip(cluster.nodes, urls, strict=True)})
        with prometheus(folder, free_port()) as (server, _), background_traffic([url.port or 0 for url in urls]):
            time.sleep(2 * RATE_SECONDS)
            begin = int(time.time())
            time.sleep(PHASE_SECONDS)
            killed_at, killed = time.time(), cluster.kill_leader("lock").old
            time.sleep(PHASE_SECONDS)
            cluster.start(killed)
            started_at = time.time()
            time.sleep(PHASE_SECONDS)
            draw(server, begin, (killed_at, started_at), killed)
    print(PICTURE)


if __name__ == "__main__":
    main()
