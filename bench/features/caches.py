"""The features of the cache. `make bench-redis` has the commands that only Redis clients can use."""

import json
from base64 import b64decode, b64encode
from operator import attrgetter

from .feature import BYTES, ITEMS, KEY_BYTES, Feature, closed, following, paged, size_of

text, document, data, values = map(attrgetter, ("text", "document", "data", "values"))


def stored(c):
    return c.ask("cache.get", key=c.name).get("val")


def stored_document(c):
    """A Redis client stores the JSON as text."""
    return json.loads(value) if isinstance(value := stored(c), str) else value


def stored_values(c):
    return values_in(c.ask("cache.mget", keys=c.names))


def values_in(response):
    return {each["key"]: each["val"] for each in response["items"] if each["val"] is not None}


def items(c, **fields):
    return [{"key": key, "val": value, **fields} for key, value in c.values.items()]


def put_text(c):
    return c.ask("cache.put", key=c.name, val=c.text)["version"]


def put_values(c):
    c.ask("cache.mput", items=items(c, tags=[c.name]))


def as_json(c):
    return {"$bytes": b64encode(c.data).decode()}


def fill(api, c):
    lease = (yield api("cache.get", key=c.name, lease_ttl=10))["lease"]
    yield api("cache.put", key=c.name, val=c.text, lease=lease, ttl=600)


def computed(mk, c):
    """Returns a function that computes the value, of the kind that the client accepts."""

    async def compute(key: str) -> str:
        return c.text

    return compute if mk.name == "async" else lambda key: c.text


def transaction(redis, c):
    with redis.pipeline() as pipeline:
        pipeline.watch(c.name)
        pipeline.multi()
        pipeline.mset(c.values).delete(c.name).execute()


def watched(events, c):
    """Waits until the watch runs, and then for the event of each write. Counts the events that name a key."""
    yield following(events)
    c.ask("cache.mput", items=items(c))
    found = 0
    for _ in c.names:
        found += f"{c.name[-1]}-0" in str((yield following(events)))
    yield closed(events)
    return found


FEATURES = (
    Feature(
        "cache: get text", BYTES, text, put_text, is_read=True,
        api=lambda api, c: (yield api("cache.get", key=c.name))["val"],
        library=lambda mk, c: mk.cache().get(c.name),
        command=lambda run, c: run("cache", "get", c.name),
        redis=lambda redis, c: redis.get(c.name).decode(),
    ),
    Feature(
        "cache: get JSON", BYTES, document, lambda c: c.ask("cache.put", key=c.name, val=c.document), is_read=True,
        api=lambda api, c: (yield api("cache.get", key=c.name))["val"],
        library=lambda mk, c: mk.cache().get(c.name),
        command=lambda run, c: json.loads(run("cache", "get", c.name)),
        redis=lambda redis, c: json.loads(redis.get(c.name)),
    ),
    Feature(
        "cache: get bytes", BYTES, data, lambda c: c.ask("cache.put", key=c.name, val=as_json(c)), is_read=True,
        api=lambda api, c: b64decode((yield api("cache.get", key=c.name))["val"]["$bytes"]),
        library=lambda mk, c: mk.cache().get(c.name),
        command=lambda run, c: run.raw("cache", "get", "--raw", c.name),
        redis=lambda redis, c: redis.get(c.name),
    ),
    Feature(
        "cache: put text", BYTES, text, effect=stored,
        api=lambda api, c: api("cache.put", key=c.name, val=c.text, ttl=600),
        library=lambda mk, c: mk.cache().put(c.name, c.text, ttl=600),
        command=lambda run, c: run("cache", "put", c.name, "-", "--ttl", 600, stdin=c.text),
        redis=lambda redis, c: redis.set(c.name, c.text, ex=600),
    ),
    Feature(
        "cache: put JSON", BYTES, document, effect=stored_document,
        api=lambda api, c: api("cache.put", key=c.name, val=c.document),
        library=lambda mk, c: mk.cache().put(c.name, c.document),
        command=lambda run, c: run("cache", "put", c.name, "-", stdin=json.dumps(c.document)),
        redis=lambda redis, c: redis.set(c.name, json.dumps(c.document)),
    ),
    Feature(
        "cache: put bytes", BYTES, as_json, effect=stored,
        api=lambda api, c: api("cache.put", key=c.name, val=as_json(c)),
        library=lambda mk, c: mk.cache().put(c.name, c.data),
        command=lambda run, c: run.raw("cache", "put", "--raw", c.name, "-", stdin=c.data),
        redis=lambda redis, c: redis.set(c.name, c.data),
    ),
    Feature(
        "cache: put if absent", BYTES, text, effect=stored,
        api=lambda api, c: api("cache.put", key=c.name, val=c.text, if_version=0),
        library=lambda mk, c: mk.cache().put(c.name, c.text, if_version=0),
        command=lambda run, c: run("cache", "put", c.name, "-", "--if-version", 0, stdin=c.text),
        redis=lambda redis, c: redis.set(c.name, c.text, nx=True),
    ),
    Feature(
        "cache: delete", BYTES, lambda c: None, put_text, stored,
        api=lambda api, c: api("cache.delete", key=c.name),
        library=lambda mk, c: mk.cache().delete(c.name),
        command=lambda run, c: run("cache", "delete", c.name),
        redis=lambda redis, c: redis.delete(c.name),
    ),
    Feature(
        "cache: incr", KEY_BYTES, lambda c: 7,
        api=lambda api, c: (yield api("cache.incr", key=c.key, by=7))["value"],
        library=lambda mk, c: mk.cache().incr(c.key, 7),
        command=lambda run, c: int(run("cache", "incr", c.key, "--by", 7)),
        redis=lambda redis, c: redis.incrby(c.key, 7),
    ),
    Feature(
        "cache: get many", ITEMS, values, put_values, is_read=True,
        api=lambda api, c: values_in((yield api("cache.mget", keys=c.names))),
        library=lambda mk, c: mk.cache().get_many(c.names),
        redis=lambda redis, c: dict(zip(c.names, map(bytes.decode, redis.mget(c.names)), strict=True)),
    ),
    Feature(
        "cache: put many", ITEMS, values, effect=stored_values,
        api=lambda api, c: api("cache.mput", items=items(c)),
        library=lambda mk, c: mk.cache().put_many(c.values),
        redis=lambda redis, c: redis.mset(c.values),
    ),
    Feature(
        "cache: delete many", ITEMS, lambda c: {}, put_values, stored_values,
        api=lambda api, c: api("cache.commit", delete=c.names),
        library=lambda mk, c: mk.cache().delete_many(c.names),
        redis=lambda redis, c: redis.delete(*c.names),
    ),
    Feature(
        "cache: transaction", ITEMS, lambda c: (None, c.values), put_text, lambda c: (stored(c), stored_values(c)),
        api=lambda api, c: api("cache.commit", items=items(c), delete=[c.name], if_versions={c.name: c.prepared}),
        library=lambda mk, c: mk.cache().commit(c.values, delete=[c.name], if_versions={c.name: c.prepared}),
        redis=transaction,
    ),
    Feature(
        "cache: invalidate a tag", ITEMS, size_of, put_values,
        api=lambda api, c: (yield api("cache.invalidate", tag=c.name))["invalidated"],
        library=lambda mk, c: mk.cache().invalidate(c.name),
        command=lambda run, c: int(run("cache", "invalidate", c.name)),
    ),
    Feature(
        "cache: list keys", ITEMS, size_of, put_values, is_read=True,
        api=lambda api, c: len((yield from paged(api, "cache.lines", "lines", prefix=c.name, limit=1000))),
        command=lambda run, c: run.rows("cache", "lines", "--prefix", c.name),
        redis=lambda redis, c: len({*redis.scan_iter(f"{c.name}*", count=1000)}),
    ),
    Feature(
        "cache: get_or_set, hit", BYTES, text, put_text, is_read=True,
        api=lambda api, c: (yield api("cache.get", key=c.name, lease_ttl=10))["val"],
        library=lambda mk, c: mk.cache().get_or_set(c.name, computed(mk, c), ttl=600, required=True),
    ),
    Feature(
        "cache: get_or_set, miss", BYTES, text, effect=stored,
        api=fill,
        library=lambda mk, c: mk.cache().get_or_set(c.name, computed(mk, c), ttl=600, required=True),
    ),
    Feature(
        "cache: watch", ITEMS, size_of,
        api=lambda api, c: watched(api.watch("cache.watch", prefix=c.name), c),
        library=lambda mk, c: watched(mk.cache(prefix=c.name[:-1]).watch(), c),
        command=lambda run, c: watched(run.watch("cache", "watch", "--prefix", c.name), c),
    ),
)  # fmt: skip
