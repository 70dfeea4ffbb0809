"""The limits and defaults of the queue service.

All nodes of the Raft group must enforce the same limits, or they would apply the same entry differently. So a limit
is either replicated or constant. `LIMITS` are replicated (see `services.base.replicated.limits`), and so are the
per-queue settings of `/queue/config`.
"""

from mufakat_server.services.base.replicated.limits import Limit
from mufakat_server.services.base.replicated.versions import (
    DEAD_KEPT_SINCE,
    DISK_LIMIT_SINCE,
    HASHED_IDS_SINCE,
    JOBS_SINCE,
)

# Limits of the Raft group

#: Bytes that are added to each message's size when limits are checked. They stand for the memory of a new message.
MESSAGE_OVERHEAD_BYTES = 300
#: The memory limit also reserves this much for what can happen to a message later, such as a delay or a failure.
#: `tests/services/queue/test_memory.py` compares both numbers with the allocations.
GROWTH_BYTES = 650
#: That reserve includes a reason of this size. A reason that does not fit is shortened to it.
SHORT_REASON_BYTES = 48
#: A message has allocated at least this much of the reserve after its first change, and this much more after a
#: failure.
STAMP_BYTES_MIN, FAILURE_BYTES_MIN = 64, 96
#: Bytes added to the length of a message group's name (measured: 190) and of a `dedup_id` (measured: 130).
GROUP_OVERHEAD_BYTES = 200
DEDUP_ID_OVERHEAD_BYTES = 300
#: Bytes added once to the length of a message's headers and other optional fields, if it has any. Measured: 100.
DETAILS_OVERHEAD_BYTES = 100
#: Bytes added to a message with a `Job`: a `keep`, a batch, a kept id or a progress, and to each record.
#: Measured, above the overhead and the reserve of a message: 440 for a retry with a progress, 410 for its record.
JOB_OVERHEAD_BYTES = 450
#: Bytes added to the first reason of a dead letter that has also failed in its dead-letter queue. Measured: 240.
CAUSE_OVERHEAD_BYTES = 250
#: Bytes added to the name of a batch, to each key in it, and to the name of each of its queues.
#: Measured: 1,300, at most 135, and 80.
BATCH_OVERHEAD_BYTES, MEMBER_OVERHEAD_BYTES, BATCH_QUEUE_OVERHEAD_BYTES = 1_400, 150, 100
#: Bytes added to the length of each label (a user-defined name and value on a queue). Measured: 170.
LABEL_OVERHEAD_BYTES = 200
#: Memory of a queue without messages and labels. No limit counts it. Measured: 1,400, and 2,300 after its first use.
QUEUE_OVERHEAD_BYTES = 2_400

#: A payload of at least this size is *large*. From `PAYLOAD_FILES_SINCE` on, a node keeps such payloads on disk.
#: Snapshots and limits depend on this number, so it must never change.
LARGE_PAYLOAD_BYTES = 512

#: Sends to nearly empty queues may exceed each limit for all messages by its *reserve*. The reserve is the limit
#: divided by `RESERVE_DIVISOR`, within these bounds. The lower bound has room for the largest request.
RESERVE_DIVISOR, RESERVE_BYTES_MIN, RESERVE_BYTES_MAX = 16, 8 << 20, 64 << 20
#: A queue is *nearly empty* while its messages, without dead letters, take at most `NEARLY_EMPTY_BYTES`, and at
#: most the limit divided by `NEARLY_EMPTY_DIVISOR`. If its dead letters take more, or if it is new, it gets only half
#: of the reserve.
NEARLY_EMPTY_BYTES, NEARLY_EMPTY_DIVISOR = 1 << 20, 64
#: A queue may grow only while it holds at most this multiple of the space that is free. So a lone queue gets eight
#: ninths of a limit. The reasons of its failures may take about half of the rest.
SHARE_MULTIPLE, REASON_MULTIPLE = 8, 16

LIMITS = (
    Limit(
        "queues_max", 10_000, 1, 100_000,
        "Number of queues. An empty, unconfigured queue is deleted after a day without use, unless it is a "
        "`dead_letter_queue`. At this limit, a new queue replaces the one that has been empty longest, if that is "
        "ten minutes or more. A setting, a label, a schedule or an open deduplication id prevents that. So "
        "does a waiting consumer that names the queue, for up to an hour after it has left.",
    ),
    Limit(
        "disk_bytes_max", 2 << 30, 1 << 20, 1 << 40,
        "Bytes of all messages: payloads and headers, 300 for each message, 100 more with headers, 200 for its "
        f"message group, 300 for its `dedup_id`, and {JOB_OVERHEAD_BYTES} for a `keep`, a batch or a progress.",
        since=DISK_LIMIT_SINCE, split_from="bytes_max",
    ),
    Limit(
        "memory_bytes_max", 1 << 30, 1 << 20, 1 << 40,
        "The part of those bytes that stays in memory: all except the payloads of 512 bytes or more. Also a reserve "
        f"of {GROWTH_BYTES} for each message's delays and failures, and 300 for each message group with a hold, or "
        "with a recent delivery under a rate. Each message with a group reserves those 300 too.",
        since=DISK_LIMIT_SINCE, split_from="bytes_max",
    ),
    Limit(
        "bytes_max", 1 << 30, 1 << 20, 1 << 40,
        "Bytes of all messages. If set, it is also the default of `disk_bytes_max` and `memory_bytes_max`. "
        "Otherwise it follows `disk_bytes_max`.",
        successor="disk_bytes_max",
    ),
    Limit(
        "dead_bytes_max", 128 << 20, 0, 1 << 40,
        "Bytes of all dead letters. If you set it, the queue whose dead letters take the most bytes drops its oldest "
        "above this limit. Otherwise it follows `disk_bytes_max` and drops nothing (from log version 19 on).",
        "forgets", successor="disk_bytes_max", retired_since=DEAD_KEPT_SINCE,
    ),
    Limit(
        "in_flight_per_queue_max", 100_000, 1, 10_000_000,
        "Messages in flight per queue. Until this limit is set, SQS clients can receive 120,000.",
    ),
    Limit(
        "dedup_bytes_max", 384 << 20, 1 << 20, 1 << 40,
        "Bytes of the ids in all deduplication windows: 52 for each id, and 160 more for a queue's first 8,192 ids.",
        since=HASHED_IDS_SINCE,
    ),
    Limit(
        "dedup_bytes_per_queue_max", 128 << 20, 1 << 20, 1 << 33,
        "The part of `dedup_bytes_max` that one queue may use.",
        since=HASHED_IDS_SINCE,
    ),
    Limit(
        "batch_bytes_max", 512 << 20, 1 << 20, 1 << 40,
        f"Bytes of all batches: {BATCH_OVERHEAD_BYTES:,} and the name for each batch, and {MEMBER_OVERHEAD_BYTES} "
        "and the key for each member. A batch stays for a day after its end.",
        since=JOBS_SINCE,
    ),
)  # fmt: skip

#: The default of `in_flight_per_queue_max` for SQS clients. This is Amazon's limit.
SQS_IN_FLIGHT_DEFAULT = 120_000
#: How long an SQS client can retry a receive with the same `ReceiveRequestAttemptId`. This is Amazon's limit.
RECEIVE_RETRY_MS = 300_000

#: Default `max_messages` and `max_bytes` of a queue. Never change them, or old log entries would apply differently.
MESSAGES_DEFAULT = 10_000_000
BYTES_DEFAULT = 1 << 30

#: Highest configurable `max_messages` and `max_bytes`. The limits for all messages apply as well.
MESSAGES_PER_QUEUE_MAX = 1_000_000_000
BYTES_PER_QUEUE_MAX = 1 << 40

#: Maximum number of messages in a batch request or in a response.
BATCH_MAX = 1_000

#: Maximum number of names in the list of queues of a dequeue. A prefix has no such limit.
QUEUES_PER_LIST_MAX = 20_000
#: Maximum size of the stored lists of queues, and the bytes added for each list and name (measured: 330 and 57).
LISTS_BYTES_MAX = 96 << 20
LIST_OVERHEAD_BYTES, LISTED_NAME_OVERHEAD_BYTES = 1_000, 64
#: A stored list is forgotten when no dequeue has used it for this long. The check runs every `FORGET_EVERY_MS`.
LIST_IDLE_MS = 3_600_000

#: No further message is added to a response once its payloads reach this size. The first message always fits.
DELIVERY_BYTES_MAX = 4 << 20

#: Highest priority. The lowest priority and the default is 0.
PRIORITY_MAX = 9

#: Visibility timeout if neither the consumer nor the queue sets one.
VISIBILITY_MS_DEFAULT = 30_000

#: Longest visibility timeout. A job that takes more than 12 hours must extend its delivery.
VISIBILITY_MS_MAX = 12 * 3_600_000

#: Longest `delay`, `ttl` and configured `message_ttl`.
DELAY_MS_MAX = 366 * 86_400_000

#: Longest `wait` of one request.
WAIT_MS_MAX = 3_600_000

#: Default number of deliveries before a message becomes a dead letter; 0 means no limit. RabbitMQ's quorum queues
#: also use 20. This allows for consumer restarts, but a poison message does not block the queue forever.
DELIVERIES_MAX_DEFAULT = 20

DELIVERIES_MAX_MAX = 1_000_000

#: Highest `concurrency` and `burst`, and the range of `per_second`. The lowest rate is once in 11.6 days.
CONCURRENCY_MAX, BURST_MAX = 10_000_000, 1_000_000
PER_SECOND_MIN, PER_SECOND_MAX = 0.000_001, 1_000_000
#: Bytes added to the name of a message group for its token bucket or hold, and for its exception. Measured: 270, 215.
BUCKET_OVERHEAD_BYTES, EXCEPTION_OVERHEAD_BYTES = 300, 250
#: A bucket is checked at least this often, so that it is forgotten after its rate was raised or removed.
BUCKET_CHECK_MS = 3_600_000
#: Maximum size of the exceptions of all queues.
EXCEPTION_BYTES_MAX = 64 << 20

#: Maximum size of the headers of a message, as JSON.
HEADERS_BYTES_MAX = 64 << 10

#: Maximum size of the labels per queue and in total.
LABEL_BYTES_PER_QUEUE_MAX = 128 << 10
LABEL_BYTES_MAX = 64 << 20

#: Maximum number of characters in the `reason` of a nack or reject.
REASON_MAX = 1_000

#: Maximum size of the `progress` of a job, as JSON.
PROGRESS_BYTES_MAX = 4 << 10
#: Maximum number of final messages of a batch, and of batches that contain each other.
FINALS_MAX, BATCH_DEPTH_MAX = 16, 16
#: After this time without a change, an open batch without unfinished members fails, and an ended one is forgotten.
BATCH_IDLE_MS = 86_400_000

#: Retry backoff: the factor by which the delay grows with each delivery, and the default for the longest delay.
RETRY_FACTOR_DEFAULT = 2.0
RETRY_FACTOR_MAX = 100.0
RETRY_MS_MAX_DEFAULT = 3_600_000
#: The *default backoff* of a queue without a `retry_delay`: its delay after the second delivery, and its longest
#: delay. The first retry is immediate. With these numbers, 20 deliveries take about an hour.
BACKOFF_MS, BACKOFF_MS_MAX = 1_000, 300_000


#: Amazon's default `MessageRetentionPeriod`. SQS reports it while a queue has no `message_ttl`.
SQS_RETENTION_MS = 4 * 86_400_000

#: Default `dedup_window`, as in SQS, and the longest allowed window.
DEDUP_WINDOW_MS_DEFAULT = 300_000
DEDUP_WINDOW_MS_MAX = 7 * 86_400_000

#: After a redrive or a move, several messages can have the same `dedup_id`. An enqueue with that id looks at only
#: this many of them, newest first. If all of those are expired or cancelled, the new message is not a duplicate.
DEDUP_HOLDERS_CHECKED_MAX = 4

#: The stored values of an unset `max_dead`, `max_dead_bytes` and `dead_ttl`. They apply before `DEAD_KEPT_SINCE`.
DEAD_MAX_DEFAULT = 100_000
DEAD_BYTES_MAX_DEFAULT = 64 << 20
DEAD_TTL_MS_DEFAULT = 14 * 86_400_000

#: An unconfigured queue is deleted when it was empty for `IDLE_MS`. The check runs every `FORGET_EVERY_MS`.
IDLE_MS = 86_400_000
FORGET_EVERY_MS = 3_600_000
#: At `queues_max`, an idle queue makes room for a new one if it has been empty for this long.
ROOM_IDLE_MS = 600_000
#: A queue with a waiting consumer is not idle. One log entry records that for this long.
AWAITED_MS = 3_600_000

#: Maximum number of consumer names that are stored with in-flight messages (50 MB with 256-byte names).
#: Further consumers still receive messages, but a peek does not show their names.
CONSUMERS_MAX = 100_000

#: One log entry handles at most this many deadlines (e.g. visibility timeouts) and this many expired messages.
#: Later entries handle the rest.
DUE_PER_ENTRY_MAX = 2_000

#: Maximum number of messages in one entry of a redrive, purge or delete. Further entries handle the rest.
SWEEP_PER_ENTRY_MAX = 2_000

# Stricter limits per log entry, which apply from version 8 of the log format. They keep an entry below 20 ms.

#: Deadlines handled by an entry without a command. The slowest kind, dead-lettering a message, takes 25 us.
DUE_ALONE_MAX = 400
#: Deadlines handled by an entry with a command. This limit is lower because a client waits for the command.
DUE_BEFORE_COMMAND_MAX = 100
#: Expired messages that are skipped to reach a live message: 6 us each.
EXPIRED_PER_ENTRY_MAX = 1_000
#: Messages of a redrive, purge or delete: 12 us each.
SWEPT_PER_ENTRY_MAX = 1_000
#: While the group has jobs with a status or a batch, a removal counts this many times for the two limits above.
TRACKED_COST = 4
#: Waiting messages whose message groups are checked against changed delivery limits.
RECHECKED_PER_ENTRY_MAX = 2_000
#: Changes of messages and batches that follow from verdicts and cancellations (`batches.advancing`).
BATCH_STEPS_MAX = 200
#: The part of them that an entry does before its command.
BATCH_STEPS_BEFORE_COMMAND_MAX = 50
#: Idle queues that are deleted.
FORGOTTEN_PER_ENTRY_MAX = 500

#: Deleted data is freed gradually. One log entry frees this many collections of about 1,000 items each.
GARBAGE_PER_ENTRY = 8

#: A dequeue of more messages than this does not share its log entry with other commands.
SHARED_DELIVERIES_MAX = 100

#: Number of messages that one entry of a purge or delete scans. A scan may include those of other queues.
SCANNED_PER_ENTRY_MAX = 20_000
#: Scanning this many messages counts as one unit of work. After enough units, the node lets other tasks run.
SCANNED_PER_WORK = 8

PEEK_MAX = 100

#: Maximum number of characters in the search text of a peek.
SEARCH_TEXT_MAX = 1_000

LIST_MAX = 1_000
