"""Programs written against `a6f0564`."""

#: The programs that need a real cluster share one cluster and run in this order. `operator` stops the cluster.
PROGRAMS = (
    "locks", "queues", "cache", "again", "nodes", "streams", "library",
    "plain", "adapters", "clusters", "commands", "settings", "operator",
)  # fmt: skip
