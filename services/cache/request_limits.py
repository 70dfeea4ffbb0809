"""Defines the limits of one cache request in any protocol. A node checks them before it proposes a command.

These limits are settings of a node. The limits of the stored data are replicated (`services.base.replicated.limits`).
"""

from msgspec import Struct

from mufakat_server.common.api_error import ApiError
from mufakat_server.common.settings.config import CACHE_FALLBACKS, Settings
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.versions import LARGE_REQUESTS_SINCE

from . import GROUP

#: The limits in older log versions that have no setting.
_OLD_LIMITS = {"script_ms": 1_000, "patterns": 100}
_OLD_DATA_BYTES = 32 << 20
#: JSON is parsed without a pause, so a body is smaller than a Redis command. This fits 32 MiB as base64. The limit
#: grows in proportion if values may be larger.
JSON_BODY_BYTES_MAX = 48 << 20


class RequestLimits(Struct, frozen=True):
    """Each number `x` comes from the setting `cache_x_max`."""

    key_bytes: int
    value_bytes: int
    #: Keys or elements of one command, transaction or script.
    items: int
    #: Bytes of one command, transaction or script.
    command_bytes: int
    script_ms: int
    #: Patterns to which one client subscribes.
    patterns: int
    #: For each of the fields above, how to raise it.
    remedies: dict[str, str]
    #: The general settings limit neither elements nor the data that a command reads. These minimums keep it so.
    element_bytes_min: int = 0
    data_bytes_min: int = 0

    @property
    def element_bytes(self) -> int:
        """The largest element of a collection, or published message."""
        return max(self.value_bytes, self.element_bytes_min)

    @property
    def data_bytes(self) -> int:
        """The bytes that one command, transaction or script may read, write or return."""
        return max(self.command_bytes, self.data_bytes_min)

    def exceeded(self, field: str, what: str) -> str:
        """Returns the text of an error. `what` describes the request, as in "the key has 20000 bytes"."""
        return f"{what}; the limit is {getattr(self, field)} ({self.remedies[field]})"


class LimitsByVersion(Struct, frozen=True):
    """The limits of one node, from `LARGE_REQUESTS_SINCE` on and before it."""

    current: RequestLimits
    old: RequestLimits


def limits_of(context: NodeContext) -> RequestLimits:
    """Returns the limits that apply now. They change when the cache reaches `LARGE_REQUESTS_SINCE`."""
    both = context.services.cache_limits
    if not isinstance(both, LimitsByVersion):
        settings = context.settings
        both = LimitsByVersion(_build(settings, is_old=False), _build(settings, is_old=True))
        context.services.cache_limits = both
    node = context.nodes.get(GROUP)
    return both.old if node is not None and node.machine.version < LARGE_REQUESTS_SINCE else both.current


def body_bytes_of(settings: Settings) -> int:
    """Returns the size of the largest JSON body that a node reads for the cache."""
    for_values = max(JSON_BODY_BYTES_MAX, settings.cache_value_bytes_max * 3 // 2)
    return max(settings.body_bytes_max, min(settings.cache_command_bytes_max, for_values))


def body_too_large(settings: Settings) -> ApiError:
    bytes_max = body_bytes_of(settings)
    field = "value_bytes" if bytes_max < settings.cache_command_bytes_max else "command_bytes"
    remedy = _build(settings, is_old=False).remedies[field]
    detail = f"The body is over the limit of {bytes_max} bytes; send less at a time, or {remedy}."
    return ApiError(413, "too_large", detail)


def _build(settings: Settings, *, is_old: bool) -> RequestLimits:
    values, remedies = {}, {}
    for field in ("key_bytes", "value_bytes", "items", "command_bytes", "script_ms", "patterns"):
        name = f"cache_{field}_max"
        value, remedy = getattr(settings, name), f"raise MUFAKAT_{name.upper()}"
        fallback = CACHE_FALLBACKS.get(name)
        old_value = getattr(settings, fallback) if fallback else _OLD_LIMITS.get(field, value)
        if is_old and old_value < value:
            value, remedy = old_value, "finish the upgrade of all cache nodes"
            if fallback:
                remedy += f", or raise MUFAKAT_{fallback.upper()}"
        elif fallback and old_value == value:
            remedy += f", or MUFAKAT_{fallback.upper()} if only that is set"
        values[field], remedies[field] = value, remedy
    if values["value_bytes"] == settings.value_bytes_max:
        values["element_bytes_min"] = settings.body_bytes_max
    if values["command_bytes"] == settings.body_bytes_max:
        values["data_bytes_min"] = _OLD_DATA_BYTES
    return RequestLimits(**values, remedies=remedies)
