"""Programs for 0.5.0. They use the features and the defaults that came after `eca1a505`."""

#: The programs of each folder. Those that need a real cluster share one, and run in this order.
PROGRAMS = {
    "api": ("retries", "inspection", "copies", "interventions"),
    "sqs": ("protection",),
    "redis_protocol": ("placeholders",),
    "library": ("jobs", "values", "sync_jobs", "adapter_defaults"),
    "commands": ("groups_and_bytes", "workers", "safeguards"),
    "settings": ("exposure",),
}

#: The new public names that no program uses, as the test prints them, with the reason.
UNUSED = dict.fromkeys(("mufakat.Client.acquiring", "mufakat.Message.conclude"), "The library calls it itself.")
