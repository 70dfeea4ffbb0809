"""Runs a whole cluster on one host. This package implements the cluster commands of `mufakat`, except `serve`.

Nodes do not depend on this package. It manages them from outside, as processes or containers and over HTTP.

    home, settings, topology    the stored description of the cluster: its folder, settings and nodes
    backends/                   the two ways to run nodes: as processes and as containers
    resolver                    decides which cluster a command is meant for
    node_client, access         HTTP requests to a node, and their credentials
    inspection/                 builds a view of the local cluster, and waits for changes of it
    commands/, recovery/        the commands
"""
