"""Programs written against `34a1b20`. They use the features that this release added."""

#: The programs that need a real cluster share one cluster and run in this order.
PROGRAMS = (
    "locks", "queues", "schedules", "cache", "metrics", "library", "sqs_protocol",
    "redis_protocol", "plain", "commands", "settings", "simulation",
)  # fmt: skip

#: New names that no program can use, with the reason. For earlier releases, see `corrected.UNUSED`.
UNUSED = {
    "POST /lock/acquire_many answers token": "The refusal shares its schema with that of a single lock.",
    "mufakat.Held.on_lost": "The library calls it itself.",
}
