"""Defines the state of a queue as the commands read it, from a row of `queue.list` or from `queue.stats`.

The fields have defaults, because `doctor` must still report a node whose release is too old to send them.
"""

from collections.abc import Mapping

from msgspec import Struct, convert, to_builtins


class QueueSettings(Struct, frozen=True):
    paused: bool = False
    max_messages: int = 0
    max_bytes: int = 0
    dead_letter_queue: str | None = None
    concurrency: int = 0
    per_second: float = 0
    group_concurrency: int = 1
    group_per_second: float = 0


class QueueRow(Struct, frozen=True):
    queue: str
    ready: int = 0
    in_flight: int = 0
    delayed: int = 0
    dead: int = 0
    waiting: int = 0
    records: int = 0
    dead_elsewhere: int = 0
    bytes: int = 0
    dead_bytes: int = 0
    record_bytes: int = 0
    dead_fullness: float = 0
    oldest_age_s: float | None = None
    oldest_running_s: float | None = None
    longest_snoozed_s: float | None = None
    longest_snoozed_id: str | None = None
    limited_by: str | None = None
    exceptions: int = 0
    skipped_runs_total: int = 0
    settings: QueueSettings = QueueSettings()

    @property
    def unfinished(self) -> int:
        return self.ready + self.in_flight + self.delayed + self.waiting

    @property
    def has_limits(self) -> bool:
        settings = self.settings
        is_set = settings.concurrency or settings.per_second or settings.group_per_second
        return bool(is_set or settings.group_concurrency != 1 or self.exceptions)

    @property
    def limit(self) -> str | None:
        """The limit that holds back the oldest ready message.

        The order within a message group is no limit in this sense, unless the queue has other limits.
        """
        if self.ready and self.settings.paused:
            return "paused"
        return None if self.limited_by == "group_concurrency" and not self.has_limits else self.limited_by


def row_of(queue: Mapping[str, object]) -> QueueRow:
    # The commands decode numbers as `output.Number`, which msgspec does not accept as a float.
    return convert(to_builtins(queue, enc_hook=float), QueueRow)
