"""Programs written against `8ce8e026`. They use the features that this release added."""

#: The programs that need a real cluster share one cluster and run in this order.
PROGRAMS = ("deadlines", "queues", "nodes", "library", "redis_protocol", "browsing", "settings", "commands")

#: New names that no program can use, with the reason. For earlier releases, see `corrected.UNUSED`.
UNUSED = {
    "GET /status answers overload.": "It needs an overloaded host.",
    "mufakat import --source-": "It needs a Redis server with TLS: tests/services/tools/test_transfer_sources.py.",
}
