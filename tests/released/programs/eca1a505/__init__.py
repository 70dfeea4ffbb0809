"""Programs written against 0.4.0. They use the features that this release added."""

#: The programs that need a real cluster share one cluster and run in this order.
PROGRAMS = (
    "locks", "limits", "sets", "listing", "nodes", "library", "plain", "commands", "redis_protocol", "settings",
    "adapters",
)

#: New names that no program can use, with the reason. For earlier releases, see `corrected.UNUSED`.
UNUSED: dict[str, str] = {}
