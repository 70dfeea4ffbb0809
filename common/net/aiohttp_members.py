"""Checks that the installed aiohttp has the private members that a node uses.

Any patch release may rename one. The node would then start, pass its health checks, and fail on some requests. The
check cannot notice a member that keeps its name but changes its meaning. A test compares the table with the source.
"""

from pkgutil import resolve_name

import aiohttp

#: The private members that are read, assigned or overridden, by class.
MEMBERS: dict[str, tuple[str, ...]] = {
    "aiohttp.web_protocol.RequestHandler": (
        "_close", "_current_request", "_drain_helper", "_force_close", "_handler_waiter", "_keepalive_handle",
        "_keepalive_timeout", "_lingering_time", "_loop", "_manager", "_max_msg_queue_size", "_messages",
        "_next_keepalive_close_time", "_parser", "_pause_reading_for_buffer", "_paused", "_payload_parser",
        "_process_keepalive", "_reading_paused", "_request_count", "_request_handler", "_request_in_progress",
        "_resume_reading_for_buffer", "_waiter",
    ),
    "aiohttp.web.AppRunner": ("_make_server",),
    "aiohttp.web.Server": ("_kwargs", "_loop"),
    "aiohttp.web.BaseSite": ("_backlog", "_runner", "_server"),
    "aiohttp.web.BaseRequest": ("_version",),
    "aiohttp.web.WebSocketResponse": ("_reader",),
    "aiohttp.web_ws.WebSocketDataQueue": ("_buffer",),
    "aiohttp.StreamReader": ("_buffer",),
}  # fmt: skip


class UnsupportedAiohttp(Exception):
    """The installed release of aiohttp cannot run a node."""


def check_aiohttp() -> None:
    """Raises `UnsupportedAiohttp` if a member is missing."""
    missing = []
    for path, names in MEMBERS.items():
        try:
            owner = resolve_name(path)
        except ImportError, AttributeError:
            owner = object
        missing += [f"{path}.{name}" for name in names if not has_member(owner, name)]
    if missing:
        raise UnsupportedAiohttp(f"aiohttp {aiohttp.__version__} lacks {', '.join(missing)}, which a node uses")


def has_member(owner: type, name: str) -> bool:
    """Returns True if the class has a method or a slot of this name, or if one of its constructors uses the name."""
    constructors = (getattr(vars(each).get("__init__"), "__code__", None) for each in owner.__mro__)
    return hasattr(owner, name) or any(name in code.co_names for code in constructors if code is not None)
