"""Tests in virtual time that a queue's sends succeed, and its jobs start within a second, beside each bad
neighbour."""

import pytest

from mufakat_server.services.simulation.world import mufakat_world
from tests.simulation.clients.bad_neighbours import NEIGHBOURS, Site


def harms_of(neighbour, seed):
    with pytest.MonkeyPatch.context() as patches, mufakat_world(seed=seed, groups=("queue",)) as world:
        world.until_all_serve()
        site = Site(world, seed, patches.setattr)
        world.run(site.run(neighbour), within_s=300)
        return [f"{neighbour.__name__}: {each}" for each in (*site.harms, *world.failures)]


@pytest.mark.long
@pytest.mark.catches(
    "one_queue_takes_the_whole_limit",
    "backlog_has_no_room_on_disk",
    "growth_has_no_reserve",
    "guard_ignores_the_reserve",
    "reasons_are_never_shortened",
    "earliest_timer_goes_first",
    "consumer_waits_for_all_timers",
    "responses_have_no_budget",
    "awaited_queue_is_idle",
    "each_plain_message_has_a_turn",
    "urgent_job_takes_the_place_of_its_group",
    "busy_group_stops_a_move",
    "purge_scans_all_queues",
)
def test_good_queue_is_served_beside_each_bad_neighbour():
    for neighbour in NEIGHBOURS:
        assert harms_of(neighbour, seed=0) == []


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(1, 11))
@pytest.mark.parametrize("neighbour", NEIGHBOURS)
def test_good_queue_is_served_with_further_seeds(neighbour, seed):
    assert harms_of(neighbour, seed) == []
