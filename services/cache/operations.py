"""Defines the operations of the cache API, in the order in which the docs list them.

A write validates its request, proposes one command and builds the response. The response always comes from the
result of `apply`, never from a later read of the state machine. A cache *line* is a key with its value. See `reading`
for reads, `line_listing` for lists of lines, and `watching` for change events.
"""

from collections.abc import AsyncIterator, Iterable
from contextlib import aclosing
from typing import Any, get_args

from msgspec import UNSET, Raw
from msgspec.structs import replace

from mufakat_server.common.api_error import bad_request
from mufakat_server.common.telemetry.history import Rates
from mufakat_server.raft.events import RESTORED_TOPIC
from mufakat_server.raft.hooks import ServiceHooks
from mufakat_server.services.base.api.answers import NotKept, done_of
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import READ, WRITE
from mufakat_server.services.base.api.operation import NO_NAMES, Event, Operations, fields, get, post
from mufakat_server.services.base.node.context import NodeContext

from . import GROUP, answers, bodies
from .bodies import ONE_KEY, keys_in
from .element_cursors import check_cursor
from .elements import elements_of
from .eviction_settings import watch_evictions
from .line_listing import line_of, page_of
from .local.change_feed import Changes
from .local.coherence import Coherence
from .local.filling import FillCoordinator
from .local.history import PrefixHistory
from .local.invalidations import Invalidations
from .local.lines import make_local_lines
from .local.outages import Outages
from .local.parts import LocalCache, local_cache
from .local.renewals import Renewals
from .local.sharing import Sharing
from .local.uses import UseReporter
from .local.write_batcher import WriteBatcher
from .reading import find, find_values, read_many, read_one, read_rows, read_values
from .replica import CacheReplica
from .replicated.commands import Delete, Incr, Invalidate, Put, PutMany
from .replicated.expiry_and_invalidation import INVALIDATED_TOPIC
from .replicated.layouts import BITMAP
from .replicated.line import Invalidated as InvalidatedLines
from .replicated.machine import CacheMachine
from .replicated.results import ConditionalWriteResult
from .watching import EVENTS, watch_changes
from .writing import write

_KEY = {"key": "user:42"}
_VALUE = {"name": "Arya"}


cache = Operations(GROUP)


class CommitResult(ConditionalWriteResult):
    #: The number of keys in the request's `delete` that existed.
    deleted: int


def attach(context: NodeContext, node: CacheReplica) -> ServiceHooks:
    """Sets up the node's local cache and the leader's tracking of invalidations. Runs before any entry is applied."""
    coherence = Coherence(node, context.metrics, held=make_local_lines(context.settings))
    node.subscribe(RESTORED_TOPIC, lambda _: coherence.on_restored())
    invalidations = Invalidations(node, context.metrics.cache_invalidation_wait_seconds.labels())
    local = context.services.cache = LocalCache(
        coherence=coherence,
        sharing=Sharing(context, node, coherence),
        use_reporter=UseReporter(node, coherence.uses, context.background),
        write_batcher=WriteBatcher(context, coherence),
        fills=FillCoordinator(node, f"{context.node_id}:{context.boot}", context.background),
        changes=Changes(node, context.metrics.cache_watch_gaps_total.labels(), context.settings),
        renewals=Renewals(node, context.background),
        history=PrefixHistory(node),
        outages=Outages(context, node),
    )
    _register_metrics(context, node, local)
    watch_evictions(context, node)
    return ServiceHooks(
        count_waiting=lambda: local.fills.waiting + local.renewals.count + len(local.changes),
        withheld=invalidations,
        answer=invalidations.answer,
        opening=local.outages,
    )


def _register_metrics(context: NodeContext, node: CacheReplica, local: LocalCache) -> None:
    metrics, coherence, fills, changes = context.metrics, local.coherence, local.fills, local.changes
    metrics.mufakat_withdrawals_waiting.watch(lambda: [((GROUP,), fills.owed)])
    metrics.cache_fill_leases.watch(lambda: [((), coherence.store.statistics().fill_leases)])
    metrics.cache_fill_waiting.watch(lambda: [((), fills.waiting)])
    metrics.cache_leases_granted_total.watch(lambda: [((), fills.granted)])
    metrics.cache_tags.watch(lambda: [((), coherence.store.statistics().tags)])
    metrics.cache_watching.watch(lambda: [((), len(changes))])
    hits, misses = metrics.cache_hit_total.labels(), metrics.cache_miss_total.labels()
    context.history.watch(("cache.hits_per_s", "cache.misses_per_s"), Rates(lambda: (hits.value, misses.value)))
    context.history.follow(local.history.take_sample)

    def on_invalidated(invalidated: InvalidatedLines) -> None:
        metrics.cache_invalidated_total.add(invalidated.lines)

    node.subscribe(INVALIDATED_TOPIC, on_invalidated)


@cache.answers(
    "cache.put",
    post("/cache/put", "/cache/write", elsewhere=("/cache/set",)),
    names=keys_in(lambda body: (body.key,), tags=lambda body: body.tags),
    refuses=(*WRITE, "version_mismatch", "lease_lost"),
    example=_KEY | {"val": _VALUE},
)
async def put(call: Call[CacheMachine], body: bodies.PutBody) -> answers.Written | NotKept:
    """Write a value. With `if_version`, write only if the key has that version.

    By default, a full cache evicts only *copies*. A value is a copy if it has `"evictable": true`, or if it has
    `lease` and no `evictable`. A `ttl` or a tag does not make it one.
    """
    context = call.context
    key, value, ttl_ms, if_version, tags = bodies.item_of(context, body)
    is_copy = bodies.is_copy(body)
    command = Put(key, value, context.node_id, ttl_ms, if_version, tags, body.lease, body.keep_copy, is_copy)
    return done_of(await write(call, command, len(key) + len(value)), answers.Written)


def _get_hit(call: Call[CacheMachine], body: bodies.ReadBody) -> answers.Hit | answers.Miss | Raw | None:
    held = find(call, body)
    return None if held is None else answers.answer_to_hit(call, held, "get_answer", answers.get_answer_of)


@cache.answers(
    "cache.get",
    post("/cache/get"),
    names=ONE_KEY,
    refuses=(*WRITE, "stopping"),
    right="reader",
    example=_KEY,
    at_once=_get_hit,
)
async def get_value(call: Call[CacheMachine], body: bodies.ReadBody) -> answers.Hit | answers.Miss | Raw:
    """Read a value.

    Without `stale_ok`, the read is linearizable, even if this node serves it from its own memory. If the key is
    missing and `wait` or `lease_ttl` is set, one caller in the cluster gets a *fill lease*, the right to compute the
    value. The other callers wait for that value.
    """
    if (hit := _get_hit(call, body)) is not None:
        return hit
    return answers.get_answer_of(answers.noting_size(call, await read_one(call, body)))


@cache.answers("cache.read", get("/cache/read"), names=ONE_KEY, refuses=WRITE, has_head=False, example=_KEY)
async def read(call: Call[CacheMachine], body: bodies.ReadBody) -> answers.Read | answers.NotFound | Raw:
    """Read a value with `GET`."""
    held = find(call, body)
    if held is not None:
        return answers.answer_to_hit(call, held, "read_answer", answers.read_answer_of)
    return answers.read_answer_of(answers.noting_size(call, await read_one(call, body)))


@cache.answers(
    "cache.renew", post("/cache/renew"), names=ONE_KEY, refuses=WRITE, example=_KEY | {"lease": 9, "lease_ttl": 10}
)
async def renew(call: Call[CacheMachine], body: bodies.RenewBody) -> answers.Renewed | answers.LeaseEnded:
    """Renew a fill lease.

    With `wait`, the request stays open for that time, or until the lease ends. If the client disconnects meanwhile,
    the lease ends two seconds later, unless it is renewed again.
    """
    key, lease_ms = bodies.key_of(call.context, body.key), bodies.lease_ms_of(body)
    left_ms = await local_cache(call.context).renewals.renew(
        key, body.lease, lease_ms=lease_ms, wait_s=body.wait, deadline_ms=call.deadline_ms
    )
    return answers.LeaseEnded() if left_ms is None else answers.Renewed(lease_expires_in_s=left_ms / 1000)


@cache.answers(
    "cache.delete",
    post("/cache/delete"),
    names=ONE_KEY,
    refuses=(*WRITE, "version_mismatch", "lease_lost"),
    example=_KEY,
)
async def delete(call: Call[CacheMachine], body: bodies.DeleteBody) -> answers.Deleted | NotKept:
    """Remove a value. With `if_version`, remove it only if it has that version."""
    key = bodies.key_of(call.context, body.key)
    return await _write(call, Delete(key, body.if_version, body.lease), answers.Deleted)


@cache.answers(
    "cache.incr",
    post("/cache/incr"),
    names=ONE_KEY,
    refuses=(*WRITE, "not_an_integer", "out_of_range"),
    example={"key": "visits", "by": 1},
)
async def incr(call: Call[CacheMachine], body: bodies.IncrBody) -> answers.Counted | NotKept:
    """Add to an integer. A missing key counts as 0."""
    context = call.context
    key = bodies.key_of(context, body.key, is_new=True)
    if body.ttl is not None and body.initial_ttl is not None:
        raise bad_request("The fields `ttl` and `initial_ttl` cannot be combined; use only one of them.")
    command = Incr(key, body.by, context.node_id, bodies.ttl_ms_of(body.ttl), bodies.ttl_ms_of(body.initial_ttl))
    return await _write(call, command, answers.Counted)


@cache.answers(
    "cache.edit",
    post("/cache/edit"),
    names=keys_in(lambda body: (body.key,), tags=lambda body: body.tags or ()),
    refuses=(*WRITE, "version_mismatch"),
    example=_KEY | {"if_version": 7, "val": _VALUE},
)
async def edit(call: Call[CacheMachine], body: bodies.EditBody) -> answers.Written | NotKept:
    """Change the value, the expiry or the tags of a key, and keep the rest.

    The key keeps its protection from eviction. A Redis collection or a bitmap cannot be edited.
    """
    command = bodies.edit_of(call.context, body)
    return done_of(await write(call, command, len(command.key) + len(command.value)), answers.Written)


def _mget_hits(call: Call[CacheMachine], body: bodies.KeysBody) -> answers.Values | None:
    values = find_values(call, body.keys) if body.only_values else None
    return None if values is None else answers.Values(values=values)


@cache.answers(
    "cache.mget",
    post("/cache/mget"),
    names=keys_in(lambda body: body.keys),
    refuses=(*READ, "quota"),
    right="reader",
    example={"keys": ["a", "b"]},
    at_once=_mget_hits,
)
async def mget(call: Call[CacheMachine], body: bodies.KeysBody) -> answers.Items | answers.Values:
    """Read several values.

    The read is atomic. Unlike a single read, this request never grants a lease to compute a missing value. A node
    records all keys that it starts to cache in one log entry.
    """
    if (hits := _mget_hits(call, body)) is not None:
        return hits
    keys = bodies.keys_of(call.context, body.keys)
    if body.only_values:
        return answers.Values(values=await read_values(call, keys))
    return answers.Items(items=await read_many(call, keys))


def _tags(body: Any) -> Iterable[str]:
    return (tag for item in body.items for tag in item.tags)


@cache.answers(
    "cache.mput",
    post("/cache/mput"),
    names=keys_in(lambda body: (item.key for item in body.items), _tags),
    refuses=(*WRITE, "version_mismatch"),
    example={"items": [{"key": "a", "val": 1}, {"key": "b", "val": 2}]},
)
async def mput(call: Call[CacheMachine], body: bodies.PutManyBody) -> answers.Written | NotKept:
    """Write several values atomically.

    The request takes one log entry, unless it is large. Only `evictable` makes a value a copy, which a full cache may
    evict.
    """
    context = call.context
    # Omit empty tags, as the fingerprints of stored idempotency keys do.
    items = tuple(item if item[-1] else item[:-1] for item in (bodies.item_of(context, each) for each in body.items))
    if len({key for key, *_ in items}) < len(items):
        raise bad_request("The field `items` contains a key twice; list each key once.")
    command = PutMany(items, context.node_id, bodies.copies_of(body.items))
    return done_of(await write(call, command, bodies.size_of(body.items)), answers.Written)


@cache.answers(
    "cache.commit",
    post("/cache/commit"),
    names=keys_in(lambda body: (*(item.key for item in body.items), *body.delete, *body.if_versions), _tags),
    refuses=(*WRITE, "version_mismatch"),
    example={"if_versions": {"a": 0}, "items": [{"key": "b", "val": 2}], "delete": ["c"]},
)
async def commit(call: Call[CacheMachine], body: bodies.CommitBody) -> answers.Committed | NotKept:
    """Write and remove several values atomically.

    The request takes one log entry, unless it is large. Only `evictable` makes a value a copy, which a full cache may
    evict.
    """
    command = bodies.conditional_write_of(call.context, body)
    result = await write(call, command, bodies.size_of(body.items, *body.delete, *body.if_versions))
    if "found" in result:
        counted: CommitResult = {**result, "deleted": sum(result["found"][len(body.items) :])}
        return done_of(counted, answers.Committed)
    return done_of(result, answers.Committed)


@cache.answers(
    "cache.invalidate", post("/cache/invalidate"), names=fields("tag"), refuses=WRITE, example={"tag": "users"}
)
async def invalidate(call: Call[CacheMachine], body: bodies.InvalidateBody) -> answers.Invalidated | NotKept:
    """Remove all values that have a tag.

    The request takes one log entry.
    """
    command = Invalidate(bodies.key_of(call.context, body.tag, "tag"))
    local_cache(call.context).write_batcher.close()
    # The fingerprints of stored idempotency keys omit `exact`.
    return done_of(await call.replicate_at(call.node(), replace(command, exact=True), command), answers.Invalidated)


async def _write[Done](call: Call[CacheMachine], command: Delete | Incr, done: type[Done]) -> Done | NotKept:
    return done_of(await write(call, command), done)


@cache.answers("cache.elements", get("/cache/elements"), names=ONE_KEY, refuses=WRITE, has_head=False, example=_KEY)
async def elements(call: Call[CacheMachine], body: bodies.ElementsQuery) -> answers.Elements | answers.NoCollection:
    """Read a page of a Redis hash, list, set, sorted set or stream.

    A page has at most 256 KiB of data. An element is cut if it exceeds its share, which is 256 KiB divided by
    `limit`.
    """
    key = bodies.key_of(call.context, body.key)
    check_cursor(body.cursor)
    row = (
        local_cache(call.context).coherence.store.line(key) if body.stale_ok else (await read_rows(call, [key]))[key]
    )
    stale = body.stale_ok or UNSET
    if row is None or isinstance(row.value, bytes) or row.value.kind == BITMAP:
        return answers.NoCollection(stale=stale)
    return replace(elements_of(row.value, row.version, body), stale=stale)


@cache.answers("cache.line", get("/cache/line"), names=ONE_KEY, refuses=READ, example=_KEY)
async def line(call: Call[CacheMachine], body: bodies.LineQuery) -> answers.LineShown | answers.NoLine:
    """Show the metadata of one cache line, and which nodes cache it.

    The request counts as no hit, miss or use, even with `with_value`.
    """
    return await line_of(call, bodies.key_of(call.context, body.key), with_value=body.with_value)


@cache.answers("cache.lines", get("/cache/lines"), names=NO_NAMES, refuses=READ, example={"prefix": "user:"})
async def lines(call: Call[CacheMachine], body: bodies.LinesQuery) -> answers.Listed:
    """List cache lines.

    Expired and invalidated lines are skipped, so a page may have fewer than `limit` rows even if more pages follow.
    Long keys also shorten a page. A search with `contains` reads at most 100,000 keys per page.
    """
    return await page_of(call, body)


@cache.events(
    "cache.watch",
    get("/cache/watch"),
    names=keys_in(lambda body: (body.key, body.prefix)),
    of=EVENTS,
    refuses=("quota", *get_args(answers.EndReason)),
    example={"prefix": "user:"},
)
async def watch(call: Call[CacheMachine], body: bodies.WatchQuery) -> AsyncIterator[list[Event]]:
    """Watch the changes of one key, or of all keys with a prefix.

    This node sends a change as soon as no node serves the previous value.
    """
    async with aclosing(watch_changes(call, body)) as events:
        async for batch in events:
            yield batch
