"""Tests that dates follow the median of the members' clocks."""

from random import Random
from statistics import median

import pytest

from mufakat_server.raft.health.figures import Figures, Report
from mufakat_server.raft.health.wall_clock import CONFIRM_MS, WallClock

DATE_MS, HOUR_MS = 1_800_000_000_000, 3_600_000


class Host:
    """A node with peers. The arguments are the errors of their clocks, in milliseconds."""

    def __init__(self, own_ms, *peers_ms):
        self.steady_ms, self.own_ms = 5_000, own_ms
        self.clock = WallClock(lambda: 1000 * (DATE_MS + self.steady_ms + self.own_ms), lambda: self.steady_ms)
        for name, error_ms in zip("bcdefg", peers_ms, strict=False):
            self.hear(name, error_ms)

    def hear(self, name, error_ms, *, delay_ms=0, agrees=False):
        sent_ms = DATE_MS + self.steady_ms - delay_ms
        report = Report(0, sent_ms + error_ms, sent_ms if agrees else None, {}, 0, False, Figures())
        self.clock.on_report(name, report, self.steady_ms, delay_ms)

    def error_ms(self):
        return self.clock.now_ms() - DATE_MS - self.steady_ms

    def wrong(self):
        assert self.clock.symptoms("a") == []
        self.steady_ms += CONFIRM_MS
        return [(each.node, each.evidence) for each in self.clock.symptoms("a")]


def test_an_odd_number_of_clocks_gives_their_median():
    random = Random(0)
    for _ in range(200):
        errors_ms = [1000 * random.randint(-5, 5) for _ in range(random.choice((1, 3, 5, 7)))]

        assert Host(*errors_ms).error_ms() == median(errors_ms)


@pytest.mark.parametrize("errors_ms", [(HOUR_MS, 0), (0, HOUR_MS), (HOUR_MS, HOUR_MS, 0, 0), (200, 0, 0)])
def test_a_node_keeps_its_own_clock_in_a_tie_or_close_to_the_median(errors_ms):
    host = Host(*errors_ms)

    assert (host.error_ms(), host.wrong()) == (errors_ms[0], [])


def test_a_jump_is_outvoted_at_once_even_if_the_peers_have_long_been_silent():
    host = Host(0, 0, 0)

    host.steady_ms += 24 * HOUR_MS
    host.own_ms = -HOUR_MS

    assert host.error_ms() == 0
    assert host.wrong() == [("a", "Its clock is 3600 s behind the majority's.")]


def test_reports_that_waited_during_a_freeze_do_not_set_the_date_back():
    host = Host(0)
    for name in "bc":
        host.hear(name, 0, delay_ms=60_000)

    assert (host.error_ms(), host.wrong()) == (0, [])


@pytest.mark.parametrize(("own_ms", "peer_ms"), [(HOUR_MS, 0), (0, HOUR_MS)])
def test_a_node_that_hears_only_one_peer_takes_the_date_of_that_peers_majority(own_ms, peer_ms):
    host = Host(own_ms)

    host.hear("b", peer_ms, agrees=True)

    assert host.error_ms() == 0


def test_a_removed_member_does_not_vote():
    host = Host(0, HOUR_MS, HOUR_MS)

    host.clock.keep("ab")

    assert host.error_ms() == 0
