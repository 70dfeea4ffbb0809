"""Lists the intentional differences from the last release. Keep the lists short."""

_CUT = "A pipe got the first rows of a list, with no sign of the others. It now gets all, and a terminal as before."
_PUBLIC = "Everyone knew the default secret of the Compose files. The nodes now generate one."
_KEPT = "Default limits dropped dead letters. These limits are now unset."
_BACKOFF = "A short failure used up all deliveries. An unset `retry_delay` now means the default backoff."
_OVERRODE = "A client without arguments overrode the settings of its queue. It now follows them."
_CLIENTS = ("mufakat", "mufakat.sync")
_LISTS = ("lock graph", "lock list", "queue list", "queue peek", "queue schedules", "queue exceptions", "cache lines")

#: Maps a difference, or a prefix of it as the test prints it, to the reason why the change is acceptable.
CORRECTED: dict[str, str] = {
    # The results of the programs
    **{
        f'eca1a505.api.{program}: GET /cache/eviction: .answer.policy was "volatile-first", and is "copies-lru"': (
            "A full cache evicted values that nobody could compute again. By default, it now evicts only copies."
        )
        for program in ("eviction", "work_in_progress")
    },
    **{
        f"eca1a505.api.queues: GET /queue/peek queue state: .answer.messages[{number}].expires_in_s was": _KEPT
        for number in range(3)
    },
    "eca1a505.commands.basics: mufakat queue redrive mail 999: .code was 0, and is 5": (
        "A redrive succeeded although it had not requeued the message."
    ),
    "eca1a505.library.basics: a message whose body failed:  was 1, and is 0": _OVERRODE,
    **{
        f"eca1a505.library.queue_sets: a held {scope}: [1] was 1, and is 0": (
            "A hold used an attempt, so a throttled job became a dead letter."
        )
        for scope in ("group", "queue")
    },
    # The public interface
    **{f"eca1a505: .{command}.--limit was": _CUT for command in _LISTS},
    **{
        f"eca1a505: .{client}.Client.{name}.visibility was": _OVERRODE
        for client in _CLIENTS
        for name in ("queue", "queues")
    },
    "eca1a505: .mufakat.taskiq.MufakatBroker.visibility was": _OVERRODE,
    "eca1a505: .queue run.--follow-queue is gone": _OVERRODE,
    **{f"eca1a505: .{client}.Message.nack.delay was": _BACKOFF for client in _CLIENTS},
    "eca1a505: .queue run.--drain was": "A deploy stopped the running commands, and used up their attempts.",
    'eca1a505: .serve.--bootstrap was "majority"': "Two empty nodes could start a second, empty cluster.",
    **{
        f'eca1a505: .{client}.{name}.worker.type was "keyword-only = typing.Any"': (
            "A worker ignored its annotation, and computed with values of another type. It is now the default."
        )
        for client in _CLIENTS
        for name in ("Queue", "Queues")
    },
    **{
        f'eca1a505: .{client}.{name}.{method}.type was "keyword-only = typing.Any"': (
            "The default is the type of the queue. That is `Any` unless the program has given one."
        )
        for client in _CLIENTS
        for name in ("Queue", "Queues")
        for method in ("consume", "take", "take_many")
    },
    **{
        f'eca1a505: .{client}.Cache.cached.key was "keyword-only", and is "keyword-only = None"': "It is optional."
        for client in _CLIENTS
    },
    **{
        f'eca1a505: .{file}.variables.MUFAKAT_CLUSTER_SECRET was "not-a-secret-set-one-of-your-own"': _PUBLIC
        for file in ("docker-compose.yml", "docker-compose.combined.yml")
    },
}

#: Like `CORRECTED`, for the end of a difference in any program. Most programs read the settings of some queue.
CORRECTED_SETTINGS: dict[str, str] = {
    **{
        f".settings.{name} was {before}, and is null": reason
        for name, default, reason in (
            ("max_dead", 100_000, _KEPT),
            ("max_dead_bytes", 64 << 20, _KEPT),
            ("dead_ttl", 14 * 86_400.0, _KEPT),
            ("retry_delay", 0.0, _BACKOFF),
        )
        for before in (default, '"(number)"')
    },
    ".settings.retry_delay_max was 3600.0, and is 300.0": _BACKOFF,
}

#: These programs expect a full cache to evict a value that is no copy. Their test first takes the upgrade step.
NEED_EARLIER_EVICTION = ("eca1a505.api.streams",)
