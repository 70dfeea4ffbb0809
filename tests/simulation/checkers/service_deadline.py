"""Checks that each client is served soon after a fault begins, and again and again while the fault lasts."""

from collections.abc import Callable

#: The longest time for which a client that reaches a connected majority may go without service.
SERVED_S = 15.0


class ServiceDeadline:
    """An activity is, for example, the watch of one client. Only work that began after the latest fault counts,
    because older work may have passed the faulty place before the fault."""

    def __init__(self, now_us: Callable[[], int]) -> None:
        self._now_us = now_us
        self._fault_us = now_us()
        #: The time at which each activity was last served. None if it has not been served since the fault.
        self._served_us: dict[str, int | None] = {}

    def expect(self, activity: str) -> None:
        self._served_us[activity] = None

    def on_fault(self) -> None:
        self._fault_us = self._now_us()
        self._served_us = dict.fromkeys(self._served_us)

    def on_served(self, activity: str, *, begun_us: int) -> None:
        if begun_us >= self._fault_us:
            self._served_us[activity] = self._now_us()

    def are_all_served(self) -> bool:
        return None not in self._served_us.values()

    def overdue(self) -> list[str]:
        limit_us = self._now_us() - round(SERVED_S * 1_000_000)
        return [activity for activity, at_us in self._served_us.items() if (at_us or self._fault_us) < limit_us]
