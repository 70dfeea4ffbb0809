"""A queue's attributes, as SQS has them, and what they are here.

The rule of the file: what the queue itself acts on is its setting, so that it holds for all clients. The others are
labels of the queue, named `sqs/` and the attribute, which only SQS's clients ask for. Tags are labels as they are.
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

#: Before the name of an attribute that is a label.
MARK = "sqs/"
CREATED, MODIFIED = "CreatedTimestamp", "LastModifiedTimestamp"

#: The lowest value, the highest, and the one of a queue where nobody said it.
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
#: Kept and told, and nothing else: who may do what is decided by the roles of tokens, and the disk is the operator's.
TEXTS = ("Policy", "RedriveAllowPolicy", "KmsMasterKeyId")
#: Bytes of each of them: a queue's settings are in every snapshot, and nothing else counts them.
TEXT_BYTES_MAX = 8_192
#: Those that only a queue has that keeps the order.
OF_FIFO = ("ContentBasedDeduplication", "DeduplicationScope", "FifoThroughputLimit")
#: Told, and never set.
TOLD: dict[str, Callable[[Queue], object]] = {
    "ApproximateNumberOfMessages": lambda queue: queue.ready,
    "ApproximateNumberOfMessagesNotVisible": lambda queue: len(queue.in_flight),
    "ApproximateNumberOfMessagesDelayed": lambda queue: len(queue.delayed),
    "QueueArn": lambda queue: arn_of(queue.name),
    CREATED: lambda queue: label_of(queue, CREATED) or 0,
    MODIFIED: lambda queue: label_of(queue, MODIFIED) or 0,
}

#: Highest `maxReceiveCount`.
RECEIVES_MAX = 1_000


def label_of(queue: Queue, name: str) -> str | None:
    """The text of an attribute that is a label."""
    return dict(queue.settings.labels).get(MARK + name)


def number_of(queue: Queue, name: str) -> int:
    """The value of a number that is a label."""
    text = label_of(queue, name)
    return NUMBERS[name][2] if text is None else int(text)


def tags_of(queue: Queue) -> dict[str, str]:
    return {name: text for name, text in queue.settings.labels if not name.startswith(MARK)}


def attributes_of(queue: Queue) -> dict[str, str]:
    """All that it has."""
    settings = queue.settings
    found = {name: str(number_of(queue, name)) for name in NUMBERS if not name.startswith("Kms")}
    found["VisibilityTimeout"] = str(settings.visibility_ms // 1_000)
    # One that did not begin by SQS may keep its messages for ever.
    longest_s = NUMBERS["MessageRetentionPeriod"][1]
    found["MessageRetentionPeriod"] = str(settings.message_ttl_ms // 1_000 or longest_s)
    if settings.dead_letter_queue:
        to = arn_of(settings.dead_letter_queue)
        found["RedrivePolicy"] = json.dumps({"deadLetterTargetArn": to, "maxReceiveCount": settings.max_deliveries})
    found["SqsManagedSseEnabled"] = "false"
    if queue.name.endswith(FIFO):
        found |= {name: CHOICES[name][0] for name in OF_FIFO} | {"FifoQueue": "true"}
    kept = {name.removeprefix(MARK): text for name, text in settings.labels if name.startswith(MARK)}
    return found | kept | {name: str(tell(queue)) for name, tell in TOLD.items()}


def asked_for(names: list[str], attributes: Mapping[str, str]) -> dict[str, str]:
    """Those of a queue's attributes that are named.

    Raises:
        SqsError: there is none of that name.
    """
    for name in names:
        if name not in (*NUMBERS, *CHOICES, *TEXTS, *TOLD, "RedrivePolicy", "FifoQueue", "All"):
            raise SqsError("InvalidAttributeName", f"There is no attribute `{name[:60]}`.")
    return {name: text for name, text in attributes.items() if name in names or "All" in names}


def configure_of(name: str, attributes: Mapping[str, str], queues: Mapping[str, Queue], now_s: int) -> Configure:
    """What sets these attributes of an existing queue. An empty text takes a policy away.

    Raises:
        SqsError: an attribute or its value is none.
    """
    changes: dict[str, Any] = {}
    labels: dict[str, str | None] = {MODIFIED: str(now_s)}
    for attribute, text in attributes.items():
        if attribute == "FifoQueue":
            # It follows from the name. Tools say it again with each change.
            if text != str(name.endswith(FIFO)).lower():
                wanted = f"A FIFO queue has a name that ends with {FIFO}, and the attribute FifoQueue=true."
                raise SqsError("InvalidParameterValue", wanted)
        elif attribute == "RedrivePolicy":
            changes |= _redrive_policy(name, text, queues)
        elif attribute in NUMBERS:
            value = _number(attribute, text)
            if attribute == "VisibilityTimeout":
                # None is a time, too: whoever asks next gets the message.
                changes["visibility_ms"] = value * 1_000 or 1
            elif attribute == "MessageRetentionPeriod":
                changes["message_ttl_ms"] = value * 1_000
            else:
                labels[attribute] = str(value)
        elif attribute in CHOICES:
            if text not in CHOICES[attribute]:
                raise _wrong_value(attribute, text, " or ".join(CHOICES[attribute]))
            if attribute in OF_FIFO and not name.endswith(FIFO):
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
    marked = tuple((MARK + label, text) for label, text in labels.items())
    return Configure(name, **changes, labels=marked, begins=False)


def new_queue(name: str, attributes: Mapping[str, str], tags: Mapping[str, str], queues: Mapping[str, Queue],
              now_s: int) -> Configure:  # fmt: skip
    """What begins a queue with these attributes and those of SQS where nothing is said. Nothing of it becomes a dead
    letter without a `RedrivePolicy`.

    Raises:
        SqsError: an attribute or its value is none.
    """
    usual = {each: str(NUMBERS[each][2]) for each in ("VisibilityTimeout", "MessageRetentionPeriod")}
    said = configure_of(name, {"FifoQueue": "false", **usual, **attributes}, queues, now_s)
    labels = (*(said.labels or ()), (MARK + CREATED, str(now_s)), *tags.items())
    deliveries = 0 if said.max_deliveries is None else said.max_deliveries
    return replace(said, labels=labels, max_deliveries=deliveries, begins=True)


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
        raise _wrong_value("RedrivePolicy", text, "with the deadLetterTargetArn of another queue that is there")
    if to.name.endswith(FIFO) != name.endswith(FIFO):
        raise _wrong_value("RedrivePolicy", text, "with the deadLetterTargetArn of a queue of the same type")
    return {"dead_letter_queue": to.name, "max_deliveries": int(receives)}


def _read_policy(name: str, text: str) -> dict[str, Any]:
    policy = policy_of(text)
    if policy is None:
        raise _wrong_value(name, text, "a JSON object")
    return policy


def policy_of(text: str) -> dict[str, Any] | None:
    """What a policy says; None where the text is none."""
    try:
        policy = json.loads(text)
    except (ValueError, RecursionError):
        return None
    return policy if isinstance(policy, dict) else None


def _wrong_value(name: str, text: str, wanted: str) -> SqsError:
    return SqsError("InvalidAttributeValue", f"The attribute {name} must be {wanted}, not `{text[:100]}`.")
