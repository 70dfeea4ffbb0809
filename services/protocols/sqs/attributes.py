"""Maps SQS queue attributes to the settings and labels (key-value metadata) of a Mufakat queue.

An attribute that the queue itself enforces, such as VisibilityTimeout, becomes a setting, so it also applies to
non-SQS clients. Other attributes are stored as labels such as `sqs/DelaySeconds`, which only the SQS code reads.
"""

import json
from collections.abc import Callable, Mapping

from msgspec.structs import replace

from mufakat_server.services.queue.replicated.indexes.queue import Queue
from mufakat_server.services.queue.replicated.life_cycle.arrivals import FIFO
from mufakat_server.services.queue.replicated.model.commands import Configure
from mufakat_server.services.queue.replicated.model.limits import SQS_RETENTION_MS

from .addresses import arn_of
from .errors import SHOWN_MAX, SqsError
from .labels import LABEL_PREFIX, label_of
from .protection import refusal_of
from .redrive import check_allow_policy, policy_of, redrive_settings

CREATED, MODIFIED = "CreatedTimestamp", "LastModifiedTimestamp"

#: Numeric attributes: minimum, maximum and default.
NUMBERS = {
    "DelaySeconds": (0, 900, 0),
    "MaximumMessageSize": (1_024, 1_048_576, 1_048_576),
    "MessageRetentionPeriod": (60, 1_209_600, SQS_RETENTION_MS // 1_000),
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
TEXTS = ("Policy", "RedriveAllowPolicy", "KmsMasterKeyId")
#: Size limit of an attribute's value. Most values are stored as labels, and labels make every Raft snapshot larger.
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
WRITABLE = frozenset((*NUMBERS, *CHOICES, *TEXTS, "RedrivePolicy", "FifoQueue"))
_BOOLEANS = ("FifoQueue", "ContentBasedDeduplication", "SqsManagedSseEnabled")


def number_of(queue: Queue, name: str) -> int:
    """Returns a numeric attribute that is stored as a label, or its default."""
    text = label_of(queue, name)
    return NUMBERS[name][2] if text is None else int(text)


def attributes_of(queue: Queue) -> dict[str, str]:
    settings = queue.settings
    found = {name: str(number_of(queue, name)) for name in NUMBERS if not name.startswith("Kms")}
    found["VisibilityTimeout"] = str(settings.visibility_ms // 1_000)
    # SQS has no value for an unlimited retention. So a queue without a TTL reports a minimum.
    _, longest_s, default_s = NUMBERS["MessageRetentionPeriod"]
    unset_s = default_s if settings.is_sqs else longest_s
    found["MessageRetentionPeriod"] = str(settings.message_ttl_ms // 1_000 or unset_s)
    if settings.dead_letter_queue:
        to = arn_of(settings.dead_letter_queue)
        found["RedrivePolicy"] = json.dumps({"deadLetterTargetArn": to, "maxReceiveCount": settings.max_deliveries})
    found["SqsManagedSseEnabled"] = "false"
    if queue.name.endswith(FIFO):
        found |= {name: CHOICES[name][0] for name in FIFO_ONLY} | {"FifoQueue": "true"}
    kept = {name.removeprefix(LABEL_PREFIX): text for name, text in settings.labels if name.startswith(LABEL_PREFIX)}
    # A queue of an earlier release may have stored a protection, which has never applied.
    kept = {name: text for name, text in kept.items() if refusal_of(name, text) is None}
    return found | kept | {name: str(getter(queue)) for name, getter in READ_ONLY.items()}


def select_attributes(names: list[str], attributes: Mapping[str, str]) -> dict[str, str]:
    """Returns the attributes that `names` selects. Raises `SqsError` for an unknown name."""
    for name in names:
        if name not in WRITABLE and name not in READ_ONLY and name != "All":
            raise _unknown(name)
    wanted = set(names)
    return {name: text for name, text in attributes.items() if name in wanted or "All" in wanted}


def read_attributes(attributes: Mapping[str, str]) -> dict[str, str]:
    """Returns the attributes of a request, with booleans in lower case. Raises `SqsError` for an unknown name, a
    long value, or a protection that the cluster lacks. `configure_of` checks the rest."""
    for name, text in attributes.items():
        if name not in WRITABLE:
            raise _unknown(name)
        if len(text.encode()) > TEXT_BYTES_MAX:
            raise _wrong_value(name, f"The value must not be longer than {TEXT_BYTES_MAX} bytes.")
    # Amazon's own Python examples send `str(True)`.
    found = {name: text.lower() if name in _BOOLEANS else text for name, text in attributes.items()}
    for name, text in found.items():
        if reason := refusal_of(name, text):
            raise _wrong_value(name, reason)
    return found


def configure_of(name: str, attributes: Mapping[str, str], queues: Mapping[str, Queue], now_s: int) -> Configure:
    """Returns the command that sets `attributes` (a result of `read_attributes`) on an existing queue. An empty value
    removes a policy attribute, such as `RedrivePolicy`. Raises `SqsError` for an invalid value."""
    dead_letter_queue = max_deliveries = visibility_ms = message_ttl_ms = None
    labels: dict[str, str | None] = {MODIFIED: str(now_s)}
    for attribute, text in attributes.items():
        if attribute == "FifoQueue":
            # Some tools send this with every update. It is only checked: the name's `.fifo` suffix decides the type.
            _check_queue_type(name, text)
        elif attribute == "RedrivePolicy":
            dead_letter_queue, max_deliveries = redrive_settings(name, text, queues)
        elif attribute == "VisibilityTimeout":
            # SQS allows 0 (redeliver immediately). Store it as 1 ms, because the queue needs a positive timeout.
            visibility_ms = _number(attribute, text) * 1_000 or 1
        elif attribute == "MessageRetentionPeriod":
            message_ttl_ms = _number(attribute, text) * 1_000
        elif attribute in NUMBERS:
            labels[attribute] = str(_number(attribute, text))
        elif attribute in CHOICES:
            labels[attribute] = _choice(name, attribute, text)
        else:
            labels[attribute] = _text(attribute, text)
    _check_throughput_limit(attributes, queues.get(name))
    marked = tuple((LABEL_PREFIX + label, text) for label, text in labels.items())
    return Configure(
        name,
        visibility_ms=visibility_ms,
        max_deliveries=max_deliveries,
        message_ttl_ms=message_ttl_ms,
        dead_letter_queue=dead_letter_queue,
        labels=marked,
        begins=False,
    )


def new_queue(
    name: str, attributes: Mapping[str, str], tags: Mapping[str, str], queues: Mapping[str, Queue], now_s: int
) -> Configure:
    """Returns the command that creates a queue, with SQS's defaults. Raises `SqsError` for an invalid attribute.

    Without a `RedrivePolicy`, the number of deliveries is unlimited, so no message becomes a dead letter. Without a
    `MessageRetentionPeriod`, no message expires.
    """
    usual = {"VisibilityTimeout": str(NUMBERS["VisibilityTimeout"][2])}
    command = configure_of(name, usual | dict(attributes), queues, now_s)
    labels = (*(command.labels or ()), (LABEL_PREFIX + CREATED, str(now_s)), *tags.items())
    return replace(command, labels=labels, max_deliveries=command.max_deliveries or 0, begins=True)


def _number(attribute: str, text: str) -> int:
    lowest, highest, _ = NUMBERS[attribute]
    if not (text.isascii() and text.isdigit() and len(text) < 12 and lowest <= int(text) <= highest):
        raise _wrong_value(attribute)
    return int(text)


def _choice(name: str, attribute: str, text: str) -> str:
    if attribute in FIFO_ONLY and not name.endswith(FIFO):
        if attribute == "ContentBasedDeduplication":
            raise _unknown(attribute)
        raise SqsError("InvalidAttributeName", f"You can specify the {attribute} only when FifoQueue is set to true.")
    if text not in CHOICES[attribute]:
        raise _wrong_value(attribute)
    return text


def _text(attribute: str, text: str) -> str | None:
    """Validates a text attribute. Returns the value to store, or None if `text` is empty, which removes it."""
    if text and attribute == "Policy" and policy_of(text) is None:
        raise _wrong_value(attribute)
    if text and attribute == "RedriveAllowPolicy":
        check_allow_policy(text)
    return text or None


def _check_queue_type(name: str, text: str) -> None:
    if text not in ("false", "true"):
        raise _wrong_value("FifoQueue")
    if text == "true" and not name.endswith(FIFO):
        raise _unknown("FifoQueue")
    if text == "false" and name.endswith(FIFO):
        raise _wrong_value("FifoQueue", "Modifying queue type is not supported.")


def _check_throughput_limit(attributes: Mapping[str, str], queue: Queue | None) -> None:
    """Checks that `FifoThroughputLimit` is compatible with `DeduplicationScope`, if the request sets either."""
    pair = ("FifoThroughputLimit", "DeduplicationScope")
    if not any(each in attributes for each in pair):
        return
    limit, scope = (attributes.get(each) or (None if queue is None else label_of(queue, each)) for each in pair)
    if limit == "perMessageGroupId" and scope != "messageGroup":
        reason = "To set FifoThroughputLimit to perMessageGroupId, the DeduplicationScope must be messageGroup."
        raise _wrong_value("FifoThroughputLimit", reason)


def _unknown(attribute: str) -> SqsError:
    return SqsError("InvalidAttributeName", f"Unknown Attribute {attribute[:SHOWN_MAX]}.")


def _wrong_value(attribute: str, reason: str = "") -> SqsError:
    message = f"Invalid value for the parameter {attribute}."
    return SqsError("InvalidAttributeValue", f"{message} Reason: {reason}" if reason else message)
