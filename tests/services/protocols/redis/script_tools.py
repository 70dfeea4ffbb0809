"""Helpers for tests of Lua scripts."""

from msgspec.structs import replace

from mufakat_server.services.cache.request_limits import limits_of

COUNT = "local v = (redis.call('get', KEYS[1]) or 0) + 1 redis.call('set', KEYS[1], v) return v"


def set_limits(redis, **limits):
    """Changes fields of the `RequestLimits` of all nodes."""
    for context in redis.cluster.hosts.values():
        context.services.cache_limits = replace(limits_of(context), **limits)
