"""Tests `ItemHistory`, which keeps the recent samples of a bounded number of items."""

from mufakat_server.common.telemetry.history import SAMPLES_MAX
from mufakat_server.common.telemetry.item_history import REQUESTED_MAX, REQUESTED_SECONDS, ItemHistory


class Items:
    """A service whose items all have the same depth and total."""

    def __init__(self, *selected: str) -> None:
        self.values = (0, 0)
        self.is_current = True
        self.selected = list(selected)
        self.requested: list[str] = []
        self.history = ItemHistory(
            ("depth",),
            ("per_s",),
            lambda name: self.values,
            is_current=lambda: self.is_current,
            selected=lambda: self.selected,
            on_requested=lambda names: setattr(self, "requested", list(names)),
        )

    def sample(self, depth: int = 0, total: int = 0, *, seconds: float = 5, intervals: int = 1) -> None:
        self.values = (depth, total)
        self.history.take_sample(seconds, intervals)


def test_selected_item_is_always_recorded_and_another_one_from_its_first_request():
    items = Items("selected")
    items.sample(1, 100)
    assert items.history.request("other") == {"depth": [], "per_s": []}

    items.sample(2, 108, seconds=4)

    assert items.history.request("selected") == {"depth": [1, 2], "per_s": [None, 2]}
    assert items.history.request("other") == {"depth": [2], "per_s": [None]}


def test_rate_is_unknown_after_a_stall_a_replay_or_a_reset_of_the_total():
    items = Items("a")
    items.sample(1, 10)
    items.sample(1, 500, seconds=10, intervals=2)
    items.sample(1, 600)
    items.is_current = False
    items.sample(1, 700)
    items.is_current = True
    for total in (800, 5, 10):
        items.sample(1, total)

    assert items.history.request("a") == {"depth": [1, None, None, 1, None, 1, 1, 1], "per_s": [*[None] * 7, 1]}


def test_only_the_newest_samples_are_kept():
    items = Items("a")
    items.sample(seconds=5e9, intervals=10**9)
    for depth in range(SAMPLES_MAX + 3):
        items.sample(depth)

    assert items.history.request("a")["depth"] == list(range(3, SAMPLES_MAX + 3))


def test_least_recently_requested_item_is_dropped_at_the_limit():
    items = Items()
    for number in range(REQUESTED_MAX):
        items.history.request(str(number))
    items.sample(7)
    items.history.request("0")
    items.history.request("new")
    items.sample(8)

    assert len(items.requested) == REQUESTED_MAX
    assert items.history.request("0")["depth"] == [7, 8]
    assert items.history.request("1")["depth"] == []


def test_recording_ends_if_an_item_is_neither_selected_nor_requested_for_long():
    items = Items("deleted")
    items.history.request("forgotten")
    items.sample()
    items.selected.clear()

    items.sample(seconds=REQUESTED_SECONDS)

    assert items.requested == []
    assert items.history.request("deleted")["depth"] == items.history.request("forgotten")["depth"] == []
