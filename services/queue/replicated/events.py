"""The events that the queue state machine emits for the listeners of its node."""

#: When messages become ready, an event is emitted whose topic is this prefix and the name of their queue.
READY_TOPIC_PREFIX = "queue:"
#: The body of that event: the number of messages that became ready.
ReadyEvent = int

#: This event makes the leader look up the earliest date again. It is emitted when dates are added or reached. Its
#: body is None.
DATES_TOPIC = "queue.dates"

#: The topic of a `DiskEvent`, which has the two fields of a `ReportDisk` and the cluster time of its entry.
DISK_TOPIC = "queue.disk"
DiskEvent = tuple[str, bool, int]
