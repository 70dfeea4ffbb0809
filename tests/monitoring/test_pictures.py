"""Tests that docker/monitoring/pictures.py draws each panel of a dashboard from Prometheus data."""

import json
from typing import Any

from matplotlib.text import Text

from docker.monitoring.grafana import FOLDER
from docker.monitoring.pictures import Source, draw, formatter
from docker.monitoring.server import Prometheus


class FakePrometheus(Prometheus):
    """A fake Prometheus with two nodes and no CPU metrics. The second node's data has a gap."""

    def __init__(self) -> None:
        super().__init__("nowhere")
        self.asked: list[str] = []

    def ask(self, path: str, **parameters: str | float) -> Any:
        return {"activeTargets": [{"labels": {"cluster": "test"}, "scrapeInterval": "15s"}]}

    def query_range(self, expression: str, begin: float, end: float, step: float) -> list[dict[str, Any]]:
        self.asked.append(expression)
        if "cpu" in expression:
            return []
        times = [begin + step * number for number in range(20)]
        values = [(at, str(number % 3)) for number, at in enumerate(times)]
        away = [*values[:5], (times[5], "NaN"), *values[9:]]
        return [
            {"metric": {"instance": "node1", "group": "lock"}, "values": values},
            {"metric": {"instance": "node2", "group": "lock"}, "values": away},
        ]


def test_each_panel_is_drawn_with_its_title_and_its_legends():
    board, server = json.loads((FOLDER / "overview.json").read_text("utf-8")), FakePrometheus()

    figure = draw(board, Source(server, 0, 3600))
    figure.canvas.draw()

    told = {text.get_text() for text in figure.findobj(Text)}
    assert {panel["title"] for panel in board["panels"]} <= told
    assert {"node1", "lock node2", "leader", "no data"} <= told
    assert not [expression for expression in server.asked if "$" in expression]


def test_numbers_are_shown_with_their_unit():
    shown = {unit: formatter(unit)(number) for unit, number in (
        ("s", 0.0123), ("bytes", 75e9), ("percentunit", 0.1234), ("reqps", 1234), ("short", 0),
    )}  # fmt: skip

    assert shown == {"s": "12.3 ms", "bytes": "75.0 GB", "percentunit": "12.3 %", "reqps": "1.2k/s", "short": "0"}
