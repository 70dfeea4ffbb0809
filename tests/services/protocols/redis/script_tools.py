"""Helpers for tests of Lua scripts."""

from msgspec.structs import replace

from mufakat_server.services.cache.request_limits import RequestLimits, limits_of


def set_limits(redis, **limits):
    """Changes fields of the `RequestLimits` of all nodes."""
    for context in redis.cluster.hosts.values():
        context.parts[RequestLimits] = 2 * (replace(limits_of(context), **limits),)
