"""Runs a whole cluster on one host. This package implements the cluster commands of `mufakat`, except `serve`.

Nodes do not depend on this package. It manages them from outside, as processes or containers and over HTTP.

    home, settings, topology            the stored description of the cluster: its folder, settings and nodes
    backend, local, containers          the two ways to run nodes (helpers: processes, engine, compose_files)
    access, probe, calls, cluster_view  HTTP requests to the nodes
    lifecycle, nodes, members, status, configuring, repair, backups, restoring, recovering, certificates: commands
"""
