"""Programs written against 0.3.0. They use the features that this release added."""

#: The programs that need a real cluster share one cluster and run in this order.
PROGRAMS = ("nodes", "simulation", "redis_protocol", "settings", "operator")

#: New names that no program can use, with the reason. For earlier releases, see `corrected.UNUSED`.
UNUSED = {"mufakat.Held.on_lost": "The library calls it itself."}
