"""Monitoring for a cluster: Prometheus alert rules, Grafana dashboards, and tools to try both without containers.

The YAML files are maintained by hand and do not need the Python modules. `make dashboards` generates the dashboards
from `boards.py`.
"""
