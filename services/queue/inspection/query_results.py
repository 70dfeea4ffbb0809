"""The results of the functions in `queries`. The structs in `services.queue.answers` describe the fields."""

from typing import Literal, NotRequired, TypedDict

from mufakat_server.raft.payload_refs import PayloadRef

from ..delivery.views import LimitName

#: The name of a message's state in the API.
StateName = Literal["ready", "in_flight", "delayed", "dead"]


class SettingsResult(TypedDict):
    visibility: float
    max_deliveries: int
    max_messages: int
    max_bytes: int
    message_ttl: float | None
    paused: bool
    max_dead: int | None
    max_dead_bytes: int | None
    dead_ttl: float | None
    retry_delay: float | None
    retry_factor: float
    retry_delay_max: float
    dedup_window: float
    dead_letter_queue: str | None
    labels: dict[str, str]
    concurrency: int
    per_second: float
    burst: int
    group_concurrency: int
    group_per_second: float
    group_burst: int


class QueueResult(TypedDict):
    queue: str
    ready: int
    held_up: int
    in_flight: int
    delayed: int
    dead: int
    dead_elsewhere: int
    oldest_age_s: float | None
    oldest_running_s: float | None
    longest_snoozed_s: float | None
    longest_snoozed_id: str | None
    limited_by: LimitName | None
    held_for_s: float | None
    exceptions: int
    groups_waiting_for_rate: int
    bytes: int
    rate_bytes: int
    dead_bytes: int
    dead_fullness: float
    enqueued_total: int
    delivered_total: int
    redelivered_total: int
    acknowledged_total: int
    expired_total: int
    dead_lettered_total: int
    dead_dropped_total: int
    purged_total: int
    moved_total: int
    skipped_runs_total: int
    settings: SettingsResult


class DescribeResult(QueueResult):
    exists: bool


class FailureResult(TypedDict):
    ago_s: float
    consumer: str | None
    node: str | None
    reason: str | None


class MessageResult(TypedDict):
    """One message of a peek. `payload` and `headers` are JSON text."""

    msg_id: str
    payload: bytes | PayloadRef
    priority: int
    deliveries: int
    age_s: float
    due_in_s: float | None
    expires_in_s: float | None
    consumer: str | None
    node: str | None
    receipt: NotRequired[str]
    running_s: NotRequired[float]
    snoozed_s: NotRequired[float]
    group: NotRequired[str]
    dedup_id: NotRequired[str]
    headers: NotRequired[bytes]
    source: NotRequired[str]
    failed: NotRequired[FailureResult]


class PeekResult(TypedDict):
    messages: list[MessageResult]
    next: str | None
    #: Set if the search could not check some payloads, because they are on disk. It has the cursor of each message.
    cursors: NotRequired[list[str]]


class FindResult(PeekResult):
    queue: str
    state: StateName
