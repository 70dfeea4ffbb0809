"""Provides the parsers for the node's settings, and `setting`, which declares a field of
`common.settings.config.Settings`.

A parser converts text to a value, or raises ValueError with a message that explains the valid form. The message
never includes a secret. The function `read` adds the name of the environment variable to the message.
"""

import ipaddress
import os
import re
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

GROUPS = ("lock", "queue", "cache")
LOG_LEVELS = ("debug", "info", "warning", "error")
LOG_FORMATS = ("auto", "json", "text")
#: Eviction policies for the cache entries that a node keeps in memory.
CACHE_POLICIES = ("lru", "w-tinylfu")

CLUSTER_ID_LENGTH_MAX = 60

_NODE_ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,63}", re.ASCII)
_CLUSTER_ID = re.compile(rf"[A-Za-z0-9._-]{{1,{CLUSTER_ID_LENGTH_MAX}}}", re.ASCII)
#: An RFC 1123 label. Underscores are also allowed, because container names use them.
_LABEL = r"[A-Za-z0-9_]([A-Za-z0-9_-]{0,61}[A-Za-z0-9_])?"
_HOST = re.compile(rf"(?=.{{1,253}}$){_LABEL}(\.{_LABEL})*\.?", re.ASCII)

#: Finds a second assignment in a value. A shell allows several assignments on one line, but a settings file does not.
JOINED_SETTING = re.compile(r"MUFAKAT_[A-Z_]+ *=")
JOINED_PROBLEM = "the value contains another setting, which is ignored; put each setting on its own line"

#: Host and client port of a node.
Address = tuple[str, int]


class SettingsError(ValueError):
    """A setting is missing or invalid. `variable` is its `MUFAKAT_*` name."""

    def __init__(self, variable: str, problem: str) -> None:
        super().__init__(f"{variable}: {problem}")
        self.variable = variable


@dataclass(frozen=True, slots=True)
class Setting:
    field: str
    variable: str
    default: Any
    parse: Callable[[str], Any]
    #: Inclusive bounds of a numeric setting. None means unbounded.
    minimum: int | None
    maximum: int | None
    doc: str
    #: The value must never be displayed.
    secret: bool = False


def setting(
    default: Any,
    doc: str,
    parse: Callable[[str], Any] | None = None,
    *,
    bounds: tuple[int | None, int | None] = (None, None),
    secret: bool = False,
) -> Any:
    """Declares a field of `Settings`. If `parse` is omitted, the type of the default selects the parser."""
    parse = parse or {bool: parse_flag, int: parse_int}.get(type(default), str)
    metadata = {"parse": parse, "doc": doc, "minimum": bounds[0], "maximum": bounds[1], "secret": secret}
    if isinstance(default, dict):
        return field(default_factory=dict, metadata=metadata, repr=not secret)
    return field(default=default, metadata=metadata, repr=not secret)


def read(row: Setting, value: Any) -> Any:
    """Parses `value` if it is text, checks the bounds, and returns the result.

    Raises:
        SettingsError: the value is malformed or out of bounds.
    """
    if isinstance(value, str):
        try:
            value = row.parse(value)
        except ValueError as error:
            # The parser's message may quote the value, and a second setting in it may be a secret.
            problem = JOINED_PROBLEM if JOINED_SETTING.search(value) else str(error)
            raise SettingsError(row.variable, problem) from None
    if row.minimum is not None and value < row.minimum:
        raise SettingsError(row.variable, f"{value} is below the minimum, {row.minimum}")
    if row.maximum is not None and value > row.maximum:
        raise SettingsError(row.variable, f"{value} is above the maximum, {row.maximum}")
    return value


def parse_int(text: str) -> int:
    if not re.fullmatch(r"-?[0-9]{1,18}", text.replace("_", ""), re.ASCII):
        raise ValueError(f"{text!r} is not a whole number")
    return int(text.replace("_", ""))


def parse_flag(text: str) -> bool:
    flags = {"true": True, "1": True, "yes": True, "false": False, "0": False, "no": False}
    try:
        return flags[text.lower()]
    except KeyError:
        raise ValueError(f"{text!r} is neither true nor false") from None


def parse_absolute_path(text: str) -> str:
    """Parses a file path, which must be absolute."""
    if text and not text.startswith("/") and text[1:2] != ":":
        raise ValueError(f"{text!r} is not an absolute path; begin it with /, since nodes may run in another folder")
    return text


def parse_folder(text: str) -> str:
    """Replaces a leading `~` with the home directory, unless the folder exists under its literal name.

    Earlier releases created a folder named `~`. A node that stopped using it would start without its data.
    """
    return os.path.expanduser(text) if text.startswith("~") and not os.path.lexists(text) else text


def parse_output_file(text: str) -> str:
    """Parses the path of a file that the node writes. `parse_folder` applies to its folder."""
    folder, slash, name = text.rpartition("/")
    return parse_folder(folder) + slash + name


def parse_list(text: str) -> tuple[str, ...]:
    return tuple(part.strip() for part in text.split(",") if part.strip())


def parse_node_id(text: str) -> str:
    if not _NODE_ID.fullmatch(text):
        raise ValueError(f"{text!r} is not a node id: use 1-64 letters, digits, '-', '_' and '.', such as node1")
    return text


def parse_cluster_id(text: str) -> str:
    if not _CLUSTER_ID.fullmatch(text):
        raise ValueError(
            f"{text[:100]!r} is not a cluster id: use 1-{CLUSTER_ID_LENGTH_MAX} letters, digits, '-', '_' and '.'"
        )
    return text


def parse_host(text: str) -> str:
    if _HOST.fullmatch(text):
        return text.lower()
    try:
        return str(ipaddress.ip_address(text))
    except ValueError:
        raise ValueError(f"{text!r} is neither a host name nor an IP address") from None


def parse_groups(text: str) -> tuple[str, ...]:
    groups = parse_list(text)
    unknown = [group for group in groups if group not in GROUPS]
    if unknown or not groups or len(set(groups)) != len(groups):
        raise ValueError(f"{text!r} must list one or more of {', '.join(GROUPS)}, each at most once")
    return groups


def parse_address(text: str) -> Address:
    host, colon, port = text.rpartition(":")
    if not colon:
        raise ValueError(f"{text!r} must look like 127.0.0.1:8000")
    return parse_host(host.removeprefix("[").removesuffix("]")), parse_int(port)


def join_address(host: str, port: int) -> str:
    """Returns `host:port`, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def parse_cluster(text: str) -> dict[str, Address]:
    cluster: dict[str, Address] = {}
    for part in parse_list(text):
        name, equals, address = part.partition("=")
        if not equals or ":" not in address:
            raise ValueError(f"{part!r} must look like node1=127.0.0.1:8000")
        node_id = parse_node_id(name.strip())
        if node_id in cluster:
            raise ValueError(f"{node_id} is listed twice")
        cluster[node_id] = parse_address(address)
    return cluster


def parse_site(text: str) -> dict[str, tuple[str, ...]]:
    site: dict[str, tuple[str, ...]] = {}
    for part in filter(None, (part.strip() for part in text.split(";"))):
        group, equals, addresses = part.partition("=")
        group = group.strip()
        if not equals or group not in GROUPS:
            raise ValueError(f"{part!r} must look like queue=127.0.0.1:8100,... for one of {', '.join(GROUPS)}")
        if group in site:
            raise ValueError(f"{group} is listed twice")
        site[group] = tuple(join_address(*parse_address(address)) for address in parse_list(addresses))
    return site


def parse_choice(*choices: str) -> Callable[[str], str]:
    def parse(text: str) -> str:
        if text.lower() not in choices:
            raise ValueError(f"{text!r} must be one of {', '.join(choices)}")
        return text.lower()

    return parse
