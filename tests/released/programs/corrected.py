"""Lists the intentional differences from earlier releases, and the public names that no program can use.

Keep the lists short.
"""

from tests.released import since

_RENEWED = "A function that took over 30 s was never cached. Its lease is now renewed."
_REMEMBERED = "`up` after `down` began with no data where it was not told the same again. It goes on as it was."
_SUPPORTED = "The command was refused, because the cache had only strings in one database. It now works as in Redis."
_LARGER = "A value of 1.2 MB was rejected, and is now stored. MUFAKAT_VALUE_BYTES_MAX still sets a lower limit."
_HELP_ONLY = "The help now shows the default that nodes use. With only a maximum set, the minimum is still 400."
_FOLLOWS = "An unset `max_bytes` now follows the disk limit of the group, which is higher."
_CUT = "A pipe got the first rows of a list, with no sign of the others. It now gets all, and a terminal as before."
_PUBLIC = "Everyone knew the default secret of the Compose files. The nodes now generate one."
_KEPT = "Default limits dropped dead letters. These limits are now unset."
_BACKOFF = "A short failure used up all deliveries. An unset `retry_delay` now means the default backoff."
_OVERRODE = "A client without arguments overrode the settings of its queue. It now follows them."
_BASE = "Any base image of before still does, and what it needs besides is the same; see the changelog."
_BASE_IMAGE = '.variables.MUFAKAT_BASE_IMAGE was "python:3.11-slim", and is "python:3.13-slim"'

#: Maps a difference, or a prefix of it as the test prints it, to the reason why the change is acceptable.
CORRECTED: dict[str, str] = {
    **{
        f'{program}: GET /cache/eviction: .answer.policy was "volatile-first", and is "copies-lru"': (
            "A full cache evicted values that nobody could compute again. By default, it now evicts only copies."
        )
        for program in ("8ce8e026.nodes", "8ea5b5b5.services")
    },
    **{
        f'a6f0564.queues: GET /queue/peek queue state: .answer.messages[{number}].expires_in_s was "(number)"': _KEPT
        for number in range(3)
    },
    **dict.fromkeys(
        (
            "a6f0564.queues: POST /queue/reject msg_id: ",
            "a6f0564.again: POST /queue/extend msg_id visibility Idempotency-Key: ",
            *(f"a6f0564.again: POST /queue/{name} msg_id Idempotency-Key: " for name in ("nack", "reject")),
            *(f"8ce8e026.deadlines: POST /queue/{name} msg_id " for name in ("nack", "extend", "reject")),
        ),
        "A late request without a receipt affected the delivery of the next consumer.",
    ),
    **{
        f"{program}: POST /cache/put key val: {difference}": _LARGER
        for program in ("fc3f489.requests", "a6f0564.nodes")
        for difference in (".status was 413", ".answer.ok was false", ".answer.reason is", ".answer.detail is")
    },
    **{
        f"{request}settings.max_bytes was 1073741824, and is 2147483648": _FOLLOWS
        for request in (
            "fc3f489.requests: GET /queue/stats queue: .answer.",
            "fc3f489.requests: GET /queue/list prefix limit: .answer.queues[0].",
            "fc3f489.requests: GET /queue/list after: .answer.queues[0].",
            "a6f0564.queues: GET /queue/stats: .answer.",
            "a6f0564.queues: GET /queue/list prefix limit: .answer.queues[0].",
            "a6f0564.queues: GET /queue/list prefix after: .answer.queues[0].",
            "a6f0564.queues: GET /queue/list prefix after: .answer.queues[1].",
            "a6f0564.library: Queue.stats: .",
            "a6f0564.plain: Queue.stats: .",
            "34a1b20.queues: GET /queue/stats queue: .answer.",
            "34a1b20.queues: GET /queue/list prefix: .answer.queues[0].",
            "34a1b20.queues: GET /queue/list contains sort totals: .answer.queues[0].",
            "34a1b20.schedules: GET /queue/stats queue: .answer.",
            "8ce8e026.queues: GET /queue/stats queue: .answer.",
        )
    },
    "a6f0564.operator: mufakat backup $folder/none.backup: .code was 2, and is 0": (
        "A backup without `--group` was a usage error. It now contains all groups."
    ),
    "a6f0564.commands: mufakat queue redrive mail 999: .code was 0, and is 5": (
        "A redrive succeeded although it had not requeued the message."
    ),
    **{
        f"{release}: .{command}.--limit was": _CUT
        for first, commands in (
            ("a6f0564", ("lock graph", "lock list", "queue list", "queue peek", "cache lines")),
            ("34a1b20", ("queue schedules",)),
            ("eca1a505", ("queue exceptions",)),
        )
        for release in since(first, through="eca1a505")
        for command in commands
    },
    **{
        f"{release}: .{name}": _OVERRODE
        for first, names in (
            ("a6f0564", ("mufakat.Client.queue.visibility was", "mufakat.sync.Client.queue.visibility was")),
            ("a6f0564", ("mufakat.taskiq.MufakatBroker.visibility was",)),
            ("8ce8e026", ("queue run.--follow-queue is gone",)),
            ("eca1a505", ("mufakat.Client.queues.visibility was", "mufakat.sync.Client.queues.visibility was")),
        )
        for release in since(first, through="eca1a505")
        for name in names
    },
    "8ce8e026.commands: mufakat queue run --follow-queue ": _OVERRODE,
    "a6f0564.library: a message whose body failed:  was 1, and is 0": _OVERRODE,
    **{
        f"{release}: .mufakat.{name}.nack.delay was": _BACKOFF
        for release in since("a6f0564", through="eca1a505")
        for name in ("Message", "sync.Message")
    },
    **{
        f"{release}: .queue run.--drain was": "A deploy stopped the running commands, and used up their attempts."
        for release in since("8ea5b5b5", through="eca1a505")
    },
    **{
        f'{release}: .serve.--bootstrap was "majority"': "Two empty nodes could start a second, empty cluster."
        for release in since("8ea5b5b5", through="eca1a505")
    },
    "fc3f489: .up.--topology": _REMEMBERED,
    "fc3f489: .up.--port-offset": _REMEMBERED,
    "fc3f489: .restore.--topology": _REMEMBERED,
    "a6f0564.queues: POST /queue/push queue payload delay ttl: ": (
        "A message whose time is over before its delay was accepted, and nobody ever got it."
    ),
    "a6f0564.library: Cache.get_or_set without a cluster: ": (
        "A program could not go on with what it can compute itself, because the cache was away."
    ),
    **{
        f'{release}: .mufakat.{client}{name}.worker.type was "keyword-only = typing.Any"': (
            "A worker ignored its annotation, and computed with values of another type. It is now the default."
        )
        for name, first in (("Queue", "a6f0564"), ("Queues", "eca1a505"))
        for release in since(first, through="eca1a505")
        for client in ("", "sync.")
    },
    **{
        f'{release}: .mufakat.{name}.lease was "keyword-only = 30.0"': _RENEWED
        for release in since("a6f0564", through="8ce8e026")
        for name in ("Cache.cached", "Cache.get_or_set", "sync.Cache.cached", "sync.Cache.get_or_set")
    },
    **{
        f'{release}: .mufakat.{name}.key was "keyword-only", and is "keyword-only = None"': "It became optional."
        for release in since("a6f0564", through="eca1a505")
        for name in ("Cache.cached", "sync.Cache.cached")
    },
    **{
        f'{release}: .serve.--election-timeout-min-ms was "400", and is "600"': _HELP_ONLY
        for release in since("fc3f489", through="8ce8e026")
    },
    '34a1b20.redis_protocol: LPUSH list 1:  was "-ERR", and is ":1"': _SUPPORTED,
    '34a1b20.redis_protocol: HSET hash a 1:  was "-ERR", and is ":1"': _SUPPORTED,
    '34a1b20.redis_protocol: SELECT 1:  was "-ERR", and is "+OK"': _SUPPORTED,
    **{
        f'{release}: .{file}.variables.MUFAKAT_CLUSTER_SECRET was "not-a-secret-set-one-of-your-own"': _PUBLIC
        for release in since("fc3f489", through="eca1a505")
        for file in ("docker-compose.yml", "docker-compose.combined.yml")
    },
    f"fc3f489: .docker-compose.combined.yml{_BASE_IMAGE}": _BASE,
    f"fc3f489: .docker-compose.yml{_BASE_IMAGE}": _BASE,
    f"a6f0564: .docker-compose.combined.yml{_BASE_IMAGE}": _BASE,
    f"a6f0564: .docker-compose.host.yml{_BASE_IMAGE}": _BASE,
    f"a6f0564: .docker-compose.yml{_BASE_IMAGE}": _BASE,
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
NEED_EARLIER_EVICTION = ("a6f0564.streams",)

_OWN = "The library calls it itself."

#: Names of `a6f0564` that no program can use, as the test prints them, with the reason.
UNUSED: dict[str, str] = {
    "POST /admin/repair answers node": "It needs damaged data: tests/cluster/test_damaged_disks.py.",
    "POST /admin/repair answers put_aside": "It needs damaged data: tests/cluster/test_damaged_disks.py.",
    "POST /lock/release answers token": "Only a renewal says it.",
    "mufakat.Client.calls": _OWN,
    "mufakat.Client.see_through": _OWN,
    "mufakat.Held.guard": _OWN,
    "mufakat.Held.on_closed": _OWN,
    "mufakat.Lock.for_leading": _OWN,
    "mufakat.Message.end_by": _OWN,
    "mufakat.Message.on_lost": _OWN,
}
