"""A *hold* stops the deliveries of a message group or of a queue for some time."""

from typing import Literal

from ._values.arguments import seconds as _seconds

Scope = Literal["group", "queue"]

#: The longest delay that the cluster accepts.
HOLD_SECONDS_MAX = 366 * 86_400.0


class Hold(Exception):
    """A job raises this to pause its message group or queue, for example if another service is overloaded::

        raise mufakat.Hold(30, "group")

    No worker then gets a message of this message group or queue for that time. The message is delivered again
    after the hold, and uses no attempt. If it has no group, only this message waits, and a warning is logged.

    Args:
        seconds: the duration of the hold, above 0 and at most 366 days. A longer hold that already exists remains.
        scope: `group` or `queue`.
    """

    def __init__(self, seconds: float, scope: Scope) -> None:
        self.seconds: float = hold_seconds(seconds, "seconds")
        self.scope: Scope = scope_of(scope, "scope")
        super().__init__(self.seconds, scope)

    def __str__(self) -> str:
        return f"the {self.scope} must wait for {self.seconds:g} s"


def hold_seconds(value: float, name: str) -> float:
    return _seconds(value, name, above=True, most=HOLD_SECONDS_MAX)


def scope_of(value: Scope, name: str) -> Scope:
    if value not in ("group", "queue"):
        raise ValueError(f'`{name}` is {value!r}, but must be "group" or "queue".')
    return value
