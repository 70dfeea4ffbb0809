"""Generates Grafana's JSON files from `boards.py`: `python -m docker.monitoring.grafana` (`make dashboards`).

This module has the settings that all dashboards and panels share. Their individual contents belong in `boards.py`.
"""

import json
from itertools import pairwise
from pathlib import Path
from typing import Any

from docker.monitoring.boards import BOARDS, Board, Panel

FOLDER = Path(__file__).parent / "grafana" / "dashboards"
#: Version of the dashboard format. Newer Grafana releases migrate it automatically.
SCHEMA_VERSION = 39
#: Width of Grafana's grid.
COLUMNS = 24
HEIGHTS = {"value": 4, "graph": 8, "stack": 8, "states": 8}
TYPES = {"value": "stat", "graph": "timeseries", "stack": "timeseries", "states": "state-timeline"}

#: Label matchers for the cluster and nodes that are selected at the top of a dashboard.
CHOSEN = 'cluster="$cluster", instance=~"$instance"'
SOURCE = {"type": "prometheus", "uid": "${datasource}"}
#: Value of `raft_role` -> (name, colour).
ROLES = {"0": ("follower", "blue"), "1": ("candidate", "orange"), "2": ("leader", "green")}


def dashboard(board: Board) -> dict[str, Any]:
    """Returns the Grafana JSON model of a dashboard."""
    panels: list[dict[str, Any]] = []
    top = 0
    for line in board.lines:
        height = HEIGHTS[line[0].kind]
        edges = [COLUMNS * place // len(line) for place in range(len(line) + 1)]
        for each, (left, right) in zip(line, pairwise(edges), strict=True):
            panels.append(panel(each, len(panels) + 1, {"x": left, "y": top, "w": right - left, "h": height}))
        top += height
    return {
        "uid": board.uid,
        "title": board.title,
        "description": board.what,
        "tags": ["mufakat"],
        "editable": True,
        "graphTooltip": 1,
        "refresh": "15s",
        "schemaVersion": SCHEMA_VERSION,
        "time": {"from": "now-1h", "to": "now"},
        "links": [
            {"type": "dashboards", "title": "Mufakat", "tags": ["mufakat"], "includeVars": True, "keepTime": True}
        ],
        "annotations": {"list": [leaders()]},
        "templating": {"list": variables()},
        "panels": panels,
    }


def variables() -> list[dict[str, Any]]:
    """Returns the dashboard variables that select the data source, the cluster and the nodes."""

    def labels(name: str, known: str, **more: Any) -> dict[str, Any]:
        query = f"label_values(up{{{known}}}, {name})"
        asked = {"query": query, "refId": name}
        return {
            "type": "query",
            "name": name,
            "datasource": SOURCE,
            "query": asked,
            "definition": query,
            "refresh": 2,
            "sort": 1,
            **more,
        }

    everything = {"selected": True, "text": ["All"], "value": ["$__all"]}
    return [
        {"type": "datasource", "name": "datasource", "label": "Data source", "query": "prometheus"},
        labels("cluster", 'job="mufakat"', label="Cluster"),
        labels(
            "instance",
            'job="mufakat", cluster="$cluster"',
            label="Node",
            multi=True,
            includeAll=True,
            allValue=".*",
            current=everything,
        ),
    ]


def leaders() -> dict[str, Any]:
    """Returns an annotation that marks each leader change in all graphs."""
    leads = f"raft_role{{{CHOSEN}}}"
    return {
        "name": "New leaders",
        "datasource": SOURCE,
        "enable": True,
        "iconColor": "purple",
        "expr": f"{leads} == 2 unless {leads} offset $__interval == 2",
        "step": "15s",
        "titleFormat": "{{instance}} leads {{group}}",
    }


def panel(told: Panel, number: int, place: dict[str, int]) -> dict[str, Any]:
    # With a range query, a single value would show the last result of the range, however old it is.
    shared = {"datasource": SOURCE, **({"instant": True, "range": False} if told.kind == "value" else {})}
    return {
        "id": number,
        "type": TYPES[told.kind],
        "title": told.title,
        "description": told.what,
        "datasource": SOURCE,
        "gridPos": place,
        "targets": [
            {"refId": chr(ord("A") + each), **shared, "expr": expression(query), "legendFormat": legend}
            for each, (legend, query) in enumerate(told.queries.items())
        ],
        "fieldConfig": {"defaults": field(told), "overrides": []},
        "options": OPTIONS[told.kind],
    }


def expression(query: str) -> str:
    """Expands the placeholders in a query from `boards.py` to Grafana variables."""
    return query.replace("@", CHOSEN).replace("[rate]", "[$__rate_interval]")


_GRAPH = {
    "legend": {"displayMode": "list", "placement": "bottom", "showLegend": True},
    "tooltip": {"mode": "multi", "sort": "desc"},
}
OPTIONS: dict[str, dict[str, Any]] = {
    "value": {
        "reduceOptions": {"calcs": ["lastNotNull"]},
        "colorMode": "background",
        "graphMode": "none",
        "textMode": "value",
    },
    "graph": _GRAPH,
    "stack": _GRAPH,
    "states": {"mergeValues": True, "showValue": "never", "rowHeight": 0.8, **_GRAPH},
}


def field(told: Panel) -> dict[str, Any]:
    """Returns the field config of a panel: unit, colours and line style."""
    if told.kind == "states":
        options = {value: {"text": text, "color": color} for value, (text, color) in ROLES.items()}
        return {"mappings": [{"type": "value", "options": options}], "custom": {"fillOpacity": 80, "lineWidth": 0}}
    found: dict[str, Any] = {"unit": told.unit, "thresholds": {"mode": "absolute", "steps": steps(told)}}
    if told.kind == "value":
        return found
    is_stack = told.kind == "stack"
    return found | {
        "min": 0,
        "custom": {
            "fillOpacity": 40 if is_stack else 8,
            "showPoints": "never",
            "stacking": {"mode": "normal" if is_stack else "none"},
            "thresholdsStyle": {"mode": "off" if told.red is None else "dashed"},
        },
    }


def steps(told: Panel) -> list[dict[str, Any]]:
    """Returns the colour thresholds of a panel. A value without thresholds is blue."""
    if told.yellow is None and told.red is None:
        return [{"color": "blue", "value": None}]
    bounds = [("yellow", told.yellow), ("red", told.red)]
    if told.yellow is not None and told.red is not None and told.yellow > told.red:
        colors, bounds = ["red", "yellow", "green"], [("yellow", told.red), ("green", told.yellow)]
        return [{"color": colors[0], "value": None}, *({"color": color, "value": from_} for color, from_ in bounds)]
    return [
        {"color": "green", "value": None},
        *({"color": color, "value": bound} for color, bound in bounds if bound is not None),
    ]


def files() -> dict[str, str]:
    """Returns the JSON text of each dashboard by file name."""
    return {f"{name}.json": json.dumps(dashboard(board), indent=2) + "\n" for name, board in BOARDS.items()}


if __name__ == "__main__":
    FOLDER.mkdir(parents=True, exist_ok=True)
    for name, text in files().items():
        (FOLDER / name).write_text(text, "utf-8")
