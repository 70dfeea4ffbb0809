"""Helpers for tests of Lua scripts."""

from msgspec.structs import replace

from mufakat_server.services.cache.request_limits import LimitsByVersion, limits_of


def set_limits(redis, **limits):
    """Changes fields of the `RequestLimits` of all nodes."""
    for context in redis.cluster.hosts.values():
        changed = replace(limits_of(context), **limits)
        context.parts[LimitsByVersion] = LimitsByVersion(changed, changed)
