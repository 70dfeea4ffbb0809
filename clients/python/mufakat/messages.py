"""Delivered messages, and the consumer that receives them and extends their visibility timeout.

    ready ──delivered──> buffered in the client ──taken by the program──> in progress ──succeeds──> acknowledged

To *settle* a message is to ack, nack or reject it. A buffered message is requeued if its consumer closes; that
delivery does not count as an attempt. A message in progress is requeued if its handler fails (after a delay) or if
this process dies. A failure of the delivering node does not requeue it, because the consumer can extend the
visibility timeout through any node. The consumer does so until the message is settled, however long that takes.

An extension reports that a message was cancelled. The message keeps its place in a limited queue until its handler
has stopped. The consumer then removes it with a nack.

A *suspect* is a message that may have crashed an earlier consumer. The client runs it alone, with the exceptions
that `_client/isolation.py` describes.
"""

from ._consuming.consumer import EXTENDED_MAX, EXTENDED_SHARE, FORGOTTEN_SECONDS, Consumer
from ._consuming.message import END_SECONDS, REASON_MAX, RETRY, Draft, Message, reason_of
from ._consuming.source import Source

__all__ = [
    "END_SECONDS",
    "EXTENDED_MAX",
    "EXTENDED_SHARE",
    "FORGOTTEN_SECONDS",
    "REASON_MAX",
    "RETRY",
    "Consumer",
    "Draft",
    "Message",
    "Source",
    "reason_of",
]
