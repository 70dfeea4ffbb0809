"""Defines the limits of one cache request in any protocol. A node checks them before it proposes a command.

These limits are settings of a node. The limits of the stored data are replicated (`services.base.replicated.limits`).
"""

from msgspec import Struct

from mufakat_server.common.api_error import ApiError
from mufakat_server.common.settings.config import CACHE_FALLBACKS, Settings
from mufakat_server.services.base.node.context import NodeContext

#: A command may read this much if its own limit comes from `body_bytes_max`.
_DATA_BYTES_MIN = 32 << 20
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


def limits_of(context: NodeContext) -> RequestLimits:
    limits = context.services.cache_limits
    if not isinstance(limits, RequestLimits):
        limits = context.services.cache_limits = _build(context.settings)
    return limits


def body_bytes_of(settings: Settings) -> int:
    """Returns the size of the largest JSON body that a node reads for the cache."""
    for_values = max(JSON_BODY_BYTES_MAX, settings.cache_value_bytes_max * 3 // 2)
    return max(settings.body_bytes_max, min(settings.cache_command_bytes_max, for_values))


def body_too_large(settings: Settings) -> ApiError:
    bytes_max = body_bytes_of(settings)
    field = "value_bytes" if bytes_max < settings.cache_command_bytes_max else "command_bytes"
    remedy = _build(settings).remedies[field]
    detail = f"The body is over the limit of {bytes_max} bytes; send less at a time, or {remedy}."
    return ApiError(413, "too_large", detail)


def _build(settings: Settings) -> RequestLimits:
    values, remedies = {}, {}
    for field in ("key_bytes", "value_bytes", "items", "command_bytes", "script_ms", "patterns"):
        name = f"cache_{field}_max"
        value, remedy = getattr(settings, name), f"raise MUFAKAT_{name.upper()}"
        fallback = CACHE_FALLBACKS.get(name)
        if fallback and getattr(settings, fallback) == value:
            remedy += f", or MUFAKAT_{fallback.upper()} if only that is set"
        values[field], remedies[field] = value, remedy
    if values["value_bytes"] == settings.value_bytes_max:
        values["element_bytes_min"] = settings.body_bytes_max
    if values["command_bytes"] == settings.body_bytes_max:
        values["data_bytes_min"] = _DATA_BYTES_MIN
    return RequestLimits(**values, remedies=remedies)
