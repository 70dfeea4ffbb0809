"""Maps SQS queue attributes to the settings and labels (key-value metadata) of a Mufakat queue.

An attribute that the queue itself enforces, such as VisibilityTimeout, becomes a setting, so it also applies to
non-SQS clients. Other attributes are stored as labels such as `sqs/DelaySeconds`, which only the SQS code reads.
SQS tags are stored as labels without the `sqs/` prefix.
"""

import json
from collections.abc import Callable, Mapping
from typing import Any

from msgspec.structs import replace

from mufakat_server.services.queue.replicated.arrivals import FIFO
from mufakat_server.services.queue.replicated.commands import Configure
from mufakat_server.services.queue.replicated.state import Queue
from mufakat_server.services.sqs.addresses import arn_of, queue_of_arn
from mufakat_server.services.sqs.errors import SqsError

#: Prefix of the labels that store attributes.
LABEL_PREFIX = "sqs/"
CREATED, MODIFIED = "CreatedTimestamp", "LastModifiedTimestamp"

#: Numeric attributes: minimum, maximum and default.
NUMBERS = {
    "DelaySeconds": (0, 900, 0),
    "MaximumMessageSize": (1_024, 1_048_576, 1_048_576),
    "MessageRetentionPeriod": (60, 1_209_600, 345_600),
    "ReceiveMessageWaitTimeSeconds": (0, 20, 0),
    "VisibilityTimeout": (0, 43_200, 30),
    "KmsDataKeyReusePeriodSeconds": (60, 86_400, 300),
}
CHOICES = {
    "ContentBasedDeduplication": ("false", "true"),
    "SqsManagedSseEnabled": ("false", "true"),
    "DeduplicationScope": ("queue", "messageGroup"),
    "FifoThroughputLimit": ("perQueue", "perMessageGroupId"),
}
#: Attributes that are stored but have no effect. Auth tokens control access, and messages are stored unencrypted.
TEXTS = ("Policy", "RedriveAllowPolicy", "KmsMasterKeyId")
#: Size limit of each text attribute. They are stored as labels, which every snapshot includes.
TEXT_BYTES_MAX = 8_192
#: Attributes that only FIFO queues have.
FIFO_ONLY = ("ContentBasedDeduplication", "DeduplicationScope", "FifoThroughputLimit")
READ_ONLY: dict[str, Callable[[Queue], object]] = {
    "ApproximateNumberOfMessages": lambda queue: queue.ready,
    "ApproximateNumberOfMessagesNotVisible": lambda queue: len(queue.in_flight),
    "ApproximateNumberOfMessagesDelayed": lambda queue: len(queue.delayed),
    "QueueArn": lambda queue: arn_of(queue.name),
    CREATED: lambda queue: label_of(queue, CREATED) or 0,
    MODIFIED: lambda queue: label_of(queue, MODIFIED) or 0,
}

#: Maximum `maxReceiveCount`.
RECEIVES_MAX = 1_000


def label_of(queue: Queue, name: str) -> str | None:
    """Returns an attribute that is stored as a label, or None if it is not set."""
    return dict(queue.settings.labels).get(LABEL_PREFIX + name)


def number_of(queue: Queue, name: str) -> int:
    """Returns a numeric attribute that is stored as a label, or its default."""
    text = label_of(queue, name)
    return NUMBERS[name][2] if text is None else int(text)


def tags_of(queue: Queue) -> dict[str, str]:
    return {name: text for name, text in queue.settings.labels if not name.startswith(LABEL_PREFIX)}


def attributes_of(queue: Queue) -> dict[str, str]:
    settings = queue.settings
    found = {name: str(number_of(queue, name)) for name in NUMBERS if not name.startswith("Kms")}
    found["VisibilityTimeout"] = str(settings.visibility_ms // 1_000)
    # A queue that was not created through SQS may have no TTL. Report the maximum in that case.
    longest_s = NUMBERS["MessageRetentionPeriod"][1]
    found["MessageRetentionPeriod"] = str(settings.message_ttl_ms // 1_000 or longest_s)
    if settings.dead_letter_queue:
        to = arn_of(settings.dead_letter_queue)
        found["RedrivePolicy"] = json.dumps({"deadLetterTargetArn": to, "maxReceiveCount": settings.max_deliveries})
    found["SqsManagedSseEnabled"] = "false"
    if queue.name.endswith(FIFO):
        found |= {name: CHOICES[name][0] for name in FIFO_ONLY} | {"FifoQueue": "true"}
    kept = {name.removeprefix(LABEL_PREFIX): text for name, text in settings.labels if name.startswith(LABEL_PREFIX)}
    return found | kept | {name: str(getter(queue)) for name, getter in READ_ONLY.items()}


def select_attributes(names: list[str], attributes: Mapping[str, str]) -> dict[str, str]:
    """Returns the attributes that `names` selects. Raises `SqsError` for an unknown name."""
    for name in names:
        if name not in (*NUMBERS, *CHOICES, *TEXTS, *READ_ONLY, "RedrivePolicy", "FifoQueue", "All"):
            raise SqsError("InvalidAttributeName", f"There is no attribute `{name[:60]}`.")
    return {name: text for name, text in attributes.items() if name in names or "All" in names}


def configure_of(name: str, attributes: Mapping[str, str], queues: Mapping[str, Queue], now_s: int) -> Configure:
    """Returns the command that sets these attributes on an existing queue. An empty string removes a policy. Raises
    `SqsError` for an invalid name or value."""
    changes: dict[str, Any] = {}
    labels: dict[str, str | None] = {MODIFIED: str(now_s)}
    for attribute, text in attributes.items():
        if attribute == "FifoQueue":
            # Do not store FifoQueue, because the `.fifo` suffix decides it. Accept it if it matches: tools resend
            # it.
            if text != str(name.endswith(FIFO)).lower():
                wanted = f"A FIFO queue has a name that ends with {FIFO}, and the attribute FifoQueue=true."
                raise SqsError("InvalidParameterValue", wanted)
        elif attribute == "RedrivePolicy":
            changes |= _redrive_policy(name, text, queues)
        elif attribute in NUMBERS:
            value = _number(attribute, text)
            if attribute == "VisibilityTimeout":
                # SQS allows 0 (redeliver immediately). Store it as 1 ms, because the queue needs a positive
                # timeout.
                changes["visibility_ms"] = value * 1_000 or 1
            elif attribute == "MessageRetentionPeriod":
                changes["message_ttl_ms"] = value * 1_000
            else:
                labels[attribute] = str(value)
        elif attribute in CHOICES:
            if text not in CHOICES[attribute]:
                raise _wrong_value(attribute, text, " or ".join(CHOICES[attribute]))
            if attribute in FIFO_ONLY and not name.endswith(FIFO):
                raise SqsError("InvalidAttributeName", f"Only a FIFO queue has the attribute {attribute}.")
            labels[attribute] = text
        elif attribute in TEXTS:
            if len(text.encode()) > TEXT_BYTES_MAX:
                raise _wrong_value(attribute, text, f"of {TEXT_BYTES_MAX} bytes at most")
            if text and attribute != "KmsMasterKeyId":
                _read_policy(attribute, text)
            labels[attribute] = text or None
        else:
            raise SqsError("InvalidAttributeName", f"There is no attribute `{attribute[:60]}` that can be set.")
    marked = tuple((LABEL_PREFIX + label, text) for label, text in labels.items())
    return Configure(name, **changes, labels=marked, begins=False)


def new_queue(name: str, attributes: Mapping[str, str], tags: Mapping[str, str], queues: Mapping[str, Queue],
              now_s: int) -> Configure:  # fmt: skip
    """Returns the command that creates a queue, with SQS's defaults. Raises `SqsError` for an invalid attribute.

    Without a `RedrivePolicy`, the number of deliveries is unlimited, so no message becomes a dead letter.
    """
    usual = {each: str(NUMBERS[each][2]) for each in ("VisibilityTimeout", "MessageRetentionPeriod")}
    command = configure_of(name, {"FifoQueue": "false", **usual, **attributes}, queues, now_s)
    labels = (*(command.labels or ()), (LABEL_PREFIX + CREATED, str(now_s)), *tags.items())
    deliveries = 0 if command.max_deliveries is None else command.max_deliveries
    return replace(command, labels=labels, max_deliveries=deliveries, begins=True)


def _number(name: str, text: str) -> int:
    lowest, highest, _ = NUMBERS[name]
    if not (text.isascii() and text.isdigit() and len(text) < 12 and lowest <= int(text) <= highest):
        raise _wrong_value(name, text, f"a whole number from {lowest} to {highest}")
    return int(text)


def _redrive_policy(name: str, text: str, queues: Mapping[str, Queue]) -> dict[str, Any]:
    if not text:
        return {"dead_letter_queue": "", "max_deliveries": 0}
    policy = _read_policy("RedrivePolicy", text)
    receives, arn = str(policy.get("maxReceiveCount", "")), policy.get("deadLetterTargetArn")
    if not (receives.isascii() and receives.isdigit() and len(receives) < 5 and 1 <= int(receives) <= RECEIVES_MAX):
        raise _wrong_value("RedrivePolicy", text, f"with a maxReceiveCount from 1 to {RECEIVES_MAX}")
    to = queues.get(queue_of_arn(arn)) if isinstance(arn, str) else None
    if to is None or to.name == name:
        raise _wrong_value("RedrivePolicy", text, "with the deadLetterTargetArn of another existing queue")
    if to.name.endswith(FIFO) != name.endswith(FIFO):
        raise _wrong_value("RedrivePolicy", text, "with the deadLetterTargetArn of a queue of the same type")
    return {"dead_letter_queue": to.name, "max_deliveries": int(receives)}


def _read_policy(name: str, text: str) -> dict[str, Any]:
    policy = policy_of(text)
    if policy is None:
        raise _wrong_value(name, text, "a JSON object")
    return policy


def policy_of(text: str) -> dict[str, Any] | None:
    """Parses a policy. Returns None if the text is not a JSON object."""
    try:
        policy = json.loads(text)
    except (ValueError, RecursionError):
        return None
    return policy if isinstance(policy, dict) else None


def _wrong_value(name: str, text: str, wanted: str) -> SqsError:
    return SqsError("InvalidAttributeValue", f"The attribute {name} must be {wanted}, not `{text[:100]}`.")
