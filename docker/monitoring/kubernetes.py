"""Generates docker/kubernetes/monitoring/alerts.yaml, a PrometheusRule with the rules of alerts.yml."""

from textwrap import indent

from docker.monitoring.server import FOLDER

MANIFEST = FOLDER.parent / "kubernetes" / "monitoring" / "alerts.yaml"
HEAD = """\
# Generated from docker/monitoring/alerts.yml by `make dashboards`.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: mufakat
spec:
"""


def manifest() -> str:
    rules = (FOLDER / "alerts.yml").read_text("utf-8")
    return HEAD + indent(rules[rules.index("groups:") :], "  ")


if __name__ == "__main__":
    MANIFEST.write_text(manifest(), "utf-8")
