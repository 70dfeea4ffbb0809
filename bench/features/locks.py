"""The features of the lock service. Redis clients have their own locks, which are keys of the cache."""

from .feature import FEW_ITEMS, ITEMS, KEY_BYTES, Feature, closed, following, paged, size_of

TTL_SECONDS = 600


def is_true(c):
    return True


def hold(c):
    return c.ask("lock.acquire", key=c.key, client_id=c.name, ttl=TTL_SECONDS)["token"]


def hold_shared(c):
    for name in c.names:
        c.ask("lock.acquire", key=c.name, client_id=name, mode="shared", ttl=TTL_SECONDS)


def hold_each(c):
    for name in c.names:
        c.ask("lock.acquire", key=name, client_id=name, ttl=TTL_SECONDS)


def cycle(name, words=(), *, redis=None, **options):
    """Returns the feature of acquiring and releasing a lock. The API and the library have the same `options`."""
    is_done = "period" in options
    fields = {"mode": "shared"} if options.get("shared") else options

    def api(api, c):
        granted = yield api("lock.acquire", key=c.key, client_id=c.name, ttl=TTL_SECONDS, **fields)
        return (yield api("lock.release", key=c.key, client_id=c.name, token=granted["token"], done=is_done))["ok"]

    def library(mk, c):
        return (yield from released(mk.lock(c.key, ttl=TTL_SECONDS, **options), done=is_done))

    def command(run, c):
        return run("lock", "run", *words, c.key, "--", "echo", "held") == "held"

    return Feature(f"lock: {name}", KEY_BYTES, is_true, api=api, library=library, command=command, redis=redis)


def released(lock, *, done=False):
    return (yield (yield lock.acquire()).release(done=done))


def redis_cycle(redis, c):
    with redis.lock(c.key, timeout=TTL_SECONDS) as lock:
        return bool(lock)


def several(api, c):
    yield api("lock.acquire_many", locks=[{"key": name} for name in c.names], client_id=c.name, ttl=TTL_SECONDS)
    for name in c.names:
        if not (yield api("lock.release", key=name, client_id=c.name))["ok"]:
            return False
    return True


def first_event(events, c):
    """Returns the number of holders that the first event names."""
    event = str((yield following(events)))
    yield closed(events)
    return sum(name in event for name in c.names)


FEATURES = (
    cycle("acquire, release", redis=redis_cycle),
    cycle("shared", ["--shared"], shared=True),
    cycle("slots", ["--slots", 5, "--take", 2], slots=5, take=2),
    cycle("once per period", ["--once", "2031"], period="2031"),
    Feature(
        "lock: several at once", FEW_ITEMS._replace(large=13), is_true,
        api=several,
        library=lambda mk, c: released(mk.locks(*c.names, ttl=TTL_SECONDS)),
        command=lambda run, c: not run("lock", "run", *(f"--also={it}" for it in c.names[1:]), c.names[0], "true"),
    ),
    Feature(
        "lock: renew", KEY_BYTES, is_true, hold,
        api=lambda api, c: (yield api("lock.renew", key=c.key, client_id=c.name, ttl=TTL_SECONDS))["ok"],
        command=lambda run, c: run.json("lock", "renew", c.key, "--owner", c.name, "--ttl", TTL_SECONDS)["ok"],
    ),
    Feature(
        "lock: validate a token", KEY_BYTES, is_true, hold, is_read=True,
        api=lambda api, c: (yield api("lock.validate", key=c.key, token=c.prepared))["ok"],
        library=lambda mk, c: (
            yield mk.ask("lock.validate", {"key": c.key, "token": c.prepared}, changes=False)
        )["ok"],
    ),
    Feature(
        "lock: force a release", KEY_BYTES, lambda c: 1, hold,
        api=lambda api, c: (yield api("lock.force_release", key=c.key))["released_count"],
        command=lambda run, c: run.rows("lock", "force-release", c.key),
    ),
    Feature(
        "lock: status", FEW_ITEMS, size_of, hold_shared, is_read=True,
        api=lambda api, c: len((yield api("lock.status", key=c.name))["holders"]),
        command=lambda run, c: run.rows("lock", "status", c.name),
    ),
    Feature(
        "lock: watch", FEW_ITEMS, size_of, hold_shared, is_read=True,
        api=lambda api, c: first_event(api.watch("lock.watch", key=c.name), c),
        library=lambda mk, c: first_event(mk.lock(c.name).watch(), c),
        command=lambda run, c: first_event(run.watch("lock", "watch", c.name), c),
    ),
    Feature(
        "lock: list", ITEMS, size_of, hold_each, is_read=True,
        api=lambda api, c: len((yield from paged(api, "lock.list", "locks", prefix=c.name, limit=1000))),
        command=lambda run, c: run.rows("lock", "list", "--prefix", c.name),
    ),
)  # fmt: skip
