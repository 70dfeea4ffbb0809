"""Validates the two attributes that connect a queue with its dead-letter queue.

RedrivePolicy, of the source queue            {"deadLetterTargetArn": "arn:...:dead", "maxReceiveCount": 5}
RedriveAllowPolicy, of the dead-letter queue  {"redrivePermission": "byQueue", "sourceQueueArns": ["arn:..."]}
"""

import json
from collections.abc import Mapping
from functools import partial
from typing import Any

from mufakat_server.services.queue.replicated.indexes.queue import Queue
from mufakat_server.services.queue.replicated.life_cycle.arrivals import FIFO

from .addresses import queue_of_arn
from .errors import invalid_value
from .labels import label_of

#: The default and the maximum of `maxReceiveCount`.
RECEIVES_DEFAULT, RECEIVES_MAX = 10, 1_000
#: Maximum length of `sourceQueueArns`.
SOURCES_MAX = 10


def policy_of(text: str) -> dict[str, Any] | None:
    """Parses a policy. Returns None if the text is not a JSON object."""
    try:
        policy = json.loads(text)
    except ValueError, RecursionError:
        return None
    return policy if isinstance(policy, dict) else None


def target_and_count(policy: Mapping[str, Any]) -> tuple[str | None, str]:
    """Returns a RedrivePolicy's target queue, and its `maxReceiveCount` without leading zeros. Does not validate."""
    count = policy.get("maxReceiveCount", RECEIVES_DEFAULT)
    # Do not call `str` on an array or object: a deeply nested one would exceed the recursion limit.
    digits = "" if isinstance(count, list | dict) else str(count).lstrip("0")[:20] or "0"
    return queue_of_arn(policy.get("deadLetterTargetArn")), digits


def redrive_settings(name: str, text: str, queues: Mapping[str, Queue]) -> tuple[str, int]:
    """Returns the `dead_letter_queue` and `max_deliveries` for the RedrivePolicy of the queue `name`. Raises
    `SqsError` for an invalid policy."""
    if not text:
        return "", 0
    invalid = partial(invalid_value, "RedrivePolicy", text)
    policy = policy_of(text)
    if policy is None:
        raise invalid("Redrive policy is not a valid JSON map.")
    if "deadLetterTargetArn" not in policy:
        raise invalid("Redrive policy does not contain mandatory attribute: deadLetterTargetArn.")
    target_name, digits = target_and_count(policy)
    if not (digits.isascii() and digits.isdigit() and 1 <= int(digits) <= RECEIVES_MAX):
        allowed = f"valid values are from 1 to {RECEIVES_MAX} both inclusive"
        raise invalid(f"Invalid value for maxReceiveCount: {digits}, {allowed}.")
    if target_name is None or target_name == name:
        raise invalid("Invalid value for deadLetterTargetArn.")
    target = queues.get(target_name)
    if target is None:
        raise invalid("Dead letter target does not exist.")
    if target.name.endswith(FIFO) != name.endswith(FIFO):
        raise invalid("Dead-letter queue must be same type of queue as the source..")
    if not _allows(target, name):
        raise invalid("The RedriveAllowPolicy of the dead-letter queue does not allow this source queue.")
    return target.name, int(digits)


def check_allow_policy(text: str) -> None:
    """Raises `SqsError` if the text is not a valid RedriveAllowPolicy."""
    invalid = partial(invalid_value, "RedriveAllowPolicy", text)
    policy = policy_of(text)
    if policy is None:
        raise invalid("Redrive allow policy is not a valid JSON map.")
    permission, sources = policy.get("redrivePermission", "allowAll"), policy.get("sourceQueueArns")
    if permission not in ("allowAll", "denyAll", "byQueue"):
        raise invalid("redrivePermission must be allowAll, denyAll or byQueue.")
    if permission != "byQueue":
        if sources:
            raise invalid("sourceQueueArns requires the redrivePermission byQueue.")
    elif not (isinstance(sources, list) and 1 <= len(sources) <= SOURCES_MAX and all(map(queue_of_arn, sources))):
        raise invalid(f"sourceQueueArns must have 1 to {SOURCES_MAX} queue ARNs.")


def _allows(target: Queue, source: str) -> bool:
    """Returns True if `source` may use `target` as its dead-letter queue. A stored policy can be invalid, because
    nodes with log version 7 did not check it."""
    policy = policy_of(label_of(target, "RedriveAllowPolicy") or "") or {}
    permission, sources = policy.get("redrivePermission"), policy.get("sourceQueueArns")
    if permission == "byQueue":
        return isinstance(sources, list) and source in map(queue_of_arn, sources)
    return permission != "denyAll"
