"""Programs written against 0.5.0."""

#: The programs of each folder. Those that need a real cluster share one, and run in this order.
PROGRAMS = {
    "api": (
        "locks", "lock_periods", "lock_renewals", "queues", "message_groups", "schedules", "dates", "sweeps",
        "delivery_limits", "queue_sets", "listing", "cache", "commits", "work_in_progress", "idempotency",
        "timeouts", "streams", "nodes", "eviction", "maintenance", "web_page", "metrics", "retries", "inspection",
        "copies", "interventions",
    ),
    "sqs": (
        "operations", "fifo", "protection",
    ),
    "redis_protocol": (
        "strings", "containers", "extras", "browsing", "placeholders",
    ),
    "library": (
        "basics", "periods_and_groups", "key_templates", "administration", "leaders", "queue_sets", "sync_basics",
        "sync_periods_and_groups", "sync_leaders", "sync_queue_sets", "adapters", "adapter_prefixes",
        "adapter_groups", "clusters", "simulation", "sick_node", "jobs", "values", "sync_jobs", "adapter_defaults",
    ),
    "commands": (
        "basics", "periods_and_schedules", "delivery_limits", "intervals", "groups_and_bytes", "workers",
        "safeguards", "transfers", "databases",
    ),
    "settings": (
        "exposure", "sources", "passwords", "teams", "token_file", "restore", "gzipped_backup", "watchers",
    ),
    "operating": (
        "delays", "faults", "lifecycle",
    ),
}  # fmt: skip

_OWN = "The library calls it itself."
_TUPLE = "Every tuple has it."
#: The public names that no program uses, as the test prints them, with the reason.
UNUSED = {
    "POST /admin/repair answers ": "It needs damaged data: tests/cluster/test_damaged_disks.py.",
    "POST /admin/restore": "Only `mufakat restore` sends these requests, and `settings.restore` runs it.",
    "POST /lock/release answers token": "Only a renewal says it.",
    "POST /lock/acquire_many answers token": "The refusal shares its schema with that of a single lock.",
    **{
        f"{request} answers check.lost.": "It needs damaged payloads on all nodes."
        for request in ("GET /admin/payload_check", "POST /admin/check_payloads")
    },
    **{
        f"{request} answers expired": "It depends on which of two waiting readers gets the next lease."
        for request in ("POST /cache/get", "GET /cache/read")
    },
    "GET /log answers overwritten.": "It needs a deposed leader: tests/cluster/test_log_view.py.",
    "GET /status answers overload.": "It needs an overloaded host.",
    "mufakat import --source-": "It needs a Redis server with TLS: tests/services/tools/test_transfer_sources.py.",
    **{
        f"mufakat.Client.{name}": _OWN
        for name in ("acquiring", "calls", "new_calls", "see_through", "wait_requests")
    },
    **{f"mufakat.Held.{name}": _OWN for name in ("guard", "on_closed", "on_lost")},
    "mufakat.Lock.for_leading": _OWN,
    **{
        f"mufakat.Message.{name}": _OWN
        for name in ("conclude", "end_by", "end_through", "fail", "on_entered", "on_lost", "renew_through")
    },
    **{f"mufakat.{client}Versioned.{name}": _TUPLE for client in ("", "sync.") for name in ("count", "index")},
}
