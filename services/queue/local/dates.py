"""Puts the dates of messages (`not_before`, the earliest delivery time) into their commands."""

from collections.abc import Sequence

from msgspec.structs import replace

from mufakat_server.common.clock import Moment, since_1970_ms

from ..replicated.model.commands import Send, messages_of, with_messages
from ..replicated.model.results import SendResult

#: The client gets a warning if its date is more than this in the past. This tolerates clock skew and slow clients.
SKEW_MS_MAX = 60_000
#: Replaces `SKEW_MS_MAX` for a retried request, because the date may have been in the future at the first attempt.
REPEAT_MS_MAX = 86_400_000


def dated_commands(command: Send, dates: Sequence[Moment | None], now_ms: int) -> tuple[Send, Send]:
    """Takes a command in which each date is a delay from now. Returns the command to propose, and the command that
    identifies a retry. The latter has dates in place of the delays, because these differ on each attempt."""
    proposed, asked = messages_of(command), messages_of(command)
    for index, date in enumerate(dates):
        if date is not None:
            date_ms = since_1970_ms(date)
            asked[index] = replace(asked[index], delay_ms=date_ms)
            # Do not store a date that has passed. Its message would stay delayed until the next `ReachDate`, and
            # later messages of the same message group could be delivered before it.
            if date_ms > now_ms:
                proposed[index] = replace(proposed[index], delay_ms=0, date_ms=date_ms)
    return with_messages(command, proposed), with_messages(command, asked)


def with_warning(result: SendResult, dates: Sequence[Moment | None], now_ms: int) -> SendResult:
    """Adds a `warning` to the result if a date is in the past."""
    oldest = min(each for each in dates if each is not None)
    if now_ms - since_1970_ms(oldest) <= (REPEAT_MS_MAX if "replayed" in result else SKEW_MS_MAX):
        return result
    return {**result, "warning": f"The date {oldest.isoformat()} is in the past, so the message is not delayed."}
