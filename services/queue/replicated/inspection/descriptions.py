"""What the functions in `queries` return. The API sends these structs as they are."""

from collections.abc import Mapping
from typing import Literal

from msgspec import UNSET, Raw, Struct, UnsetType

from mufakat_server.raft.payload_refs import Listed

from ..delivery.views import LimitName

#: The name of a message's state in the API. `ended` stands for all records, also those of dead letters.
StateName = Literal[
    "ready", "in_flight", "delayed", "dead", "waiting", "done", "cancelled", "expired", "purged", "skipped", "ended"
]


class Settings(Struct):
    """The settings of a queue, with the names and units of `/queue/config`."""

    visibility: float
    max_deliveries: int
    max_messages: int
    max_bytes: int
    message_ttl: float | None
    paused: bool
    #: These three are null if there is no limit.
    max_dead: int | None
    max_dead_bytes: int | None
    dead_ttl: float | None
    #: Null if the default backoff applies.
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
    #: Null if the queue remembers only the jobs that have their own `keep`.
    keep: float | None


class QueueState(Struct, kw_only=True):
    """Message counts by state, sizes in bytes, counters since the queue was created, and settings."""

    queue: str
    ready: int
    #: Ready messages that wait for an earlier message of their message group, or for its limits.
    held_up: int
    in_flight: int
    delayed: int
    dead: int
    #: Final messages that wait for their batch.
    waiting: int
    #: Records of ended jobs, which stay for their `keep`.
    records: int
    #: Dead letters of this queue that are now messages of its `dead_letter_queue`.
    dead_elsewhere: int
    #: Age of the oldest ready message.
    oldest_age_s: float | None
    #: Age of the oldest delivery that is still in flight.
    oldest_running_s: float | None
    #: The highest `snoozed_s` of its messages, and the id of that message.
    longest_snoozed_s: float | None
    longest_snoozed_id: str | None
    #: The limit that holds back the oldest ready message.
    limited_by: LimitName | None
    #: The rest of the queue's hold.
    held_for_s: float | None
    #: Number of message groups with an exception.
    exceptions: int
    #: Number of message groups whose next message waits for the rate of its group.
    groups_waiting_for_rate: int
    bytes: int
    #: The size of the rates and holds of its message groups. It counts towards `max_bytes`, but not in `bytes`.
    rate_bytes: int
    dead_bytes: int
    #: The part of `bytes` that the records and their results take.
    record_bytes: int
    #: The used share of the space for its dead letters. Above 1, the queue refuses sends.
    dead_fullness: float
    enqueued_total: int
    delivered_total: int
    redelivered_total: int
    acknowledged_total: int
    expired_total: int
    dead_lettered_total: int
    dead_dropped_total: int
    purged_total: int
    #: Messages moved to another queue.
    moved_total: int
    #: Runs of schedules that were skipped, because an earlier message still reserved their `dedup_id`.
    skipped_runs_total: int
    #: Finished jobs whose result could not be stored.
    results_missing_total: int
    settings: Settings


class Failed(Struct):
    """The last failed delivery of a message."""

    ago_s: float
    consumer: str | None
    node: str | None
    #: The reason that the consumer gave.
    reason: str | None


class PeekedMessage(Struct):
    msg_id: str
    payload: Raw
    priority: int
    deliveries: int
    age_s: float
    due_in_s: float | None
    expires_in_s: float | None
    #: The consumer that has the message, and the node that delivered it.
    consumer: str | None
    node: str | None
    #: Identifies the current delivery. A consumer needs it to extend a message that it has not read yet.
    receipt: str | UnsetType = UNSET
    #: Age of the current delivery.
    running_s: float | UnsetType = UNSET
    #: Time from the first snooze or hold since the last failed attempt to the end of the latest one, or until now.
    snoozed_s: float | UnsetType = UNSET
    group: str | UnsetType = UNSET
    dedup_id: str | UnsetType = UNSET
    headers: Raw | UnsetType = UNSET
    #: The queue in which the message became a dead letter.
    source: str | UnsetType = UNSET
    failed: Failed | UnsetType = UNSET


class Page(Struct, kw_only=True):
    """A page of a peek. Load the payloads in `on_disk`, and pass them to `fill`."""

    messages: list[PeekedMessage] = []
    #: The cursor for the next page, or None on the last page.
    next: str | None = None
    #: The ids and references of the payloads that are still empty in `messages`.
    on_disk: list[Listed] = []
    #: Not empty if the search could not check some payloads, because they are on disk. The cursor of each message.
    cursors: list[str] = []

    def fill(self, payloads: Mapping[int, bytes]) -> None:
        for message in self.messages:
            if (payload := payloads.get(int(message.msg_id))) is not None:
                message.payload = Raw(payload)


class FoundPage(Page, kw_only=True):
    """A page with the one message that has a given id."""

    queue: str
    state: StateName
