"""Removes the data of a running test cluster through its API."""

from collections.abc import Iterator
from itertools import batched
from math import inf
from typing import Any

from ..sync import Client

#: The number of items in a page of a list, and of keys in a delete.
PAGE_ITEMS_MAX = 100
#: The usage of group limits that may remain. The last two writes to each group leave their idempotency keys.
USED_MAX = {"idempotency_keys_max": 2, "idempotency_bytes_max": inf, "invalidated_tags_max": inf}
#: For each group, a write that changes nothing in an empty cluster, but stores its idempotency key.
EMPTY_WRITES = {
    "lock": ("lock.force_release", {"key": "reset"}),
    "queue": ("queue.unschedule", {"name": "reset"}),
    "cache": ("cache.delete", {"key": "reset"}),
}


def maybe_clear(client: Client) -> bool:
    """Returns False if data remains, because no operation removes a batch, a done period or a fill lease."""
    for each in _listed(client, "queue.schedules", "schedules"):
        client.ask("queue.unschedule", {"name": each["name"]}, changes=True)
    for each in _listed(client, "queue.list", "queues"):
        client.ask("queue.delete", {"queue": each["queue"], "force": True}, changes=True)
    for each in _listed(client, "lock.list", "locks"):
        client.ask("lock.force_release", {"key": each["key"]}, changes=True)
    for lines in batched(_listed(client, "cache.lines", "lines"), PAGE_ITEMS_MAX, strict=False):
        client.ask("cache.commit", {"delete": [each["key"] for each in lines]}, changes=True)
    for group, limits in _limits(client).items():
        _forget_keys(client, group)
        client.ask("admin.set_limits", {"group": group, "limits": dict.fromkeys(limits)}, changes=True)
    return _is_empty(client)


def _listed(client: Client, operation: str, field: str) -> Iterator[dict[str, Any]]:
    after: dict[str, Any] = {}
    while True:
        page = client.ask(operation, {"limit": PAGE_ITEMS_MAX, **after}, changes=False)
        yield from page[field]
        if page["next"] is None:
            return
        after = {"after": page["next"]}


def _limits(client: Client) -> dict[str, dict[str, Any]]:
    groups: dict[str, dict[str, Any]] = client.ask("admin.limits", {}, changes=False)["groups"]
    return groups


def _forget_keys(client: Client, group: str) -> None:
    """Leaves room for one idempotency key, and takes it. The caller restores the limits."""
    limits = {"idempotency_keys_max": 1, "idempotency_archive_bytes_max": 0}
    client.ask("admin.set_limits", {"group": group, "limits": limits}, changes=True)
    client.ask(*EMPTY_WRITES[group], changes=True)


def _is_empty(client: Client) -> bool:
    used = [(name, each["used"]) for limits in _limits(client).values() for name, each in limits.items()]
    has_data = any((count or 0) > USED_MAX.get(name, 0) for name, count in used)
    return not has_data and not client.ask("cache.eviction", {}, changes=False)["chosen"]
