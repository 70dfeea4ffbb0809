"""Tests the properties of a group's decision about scarce space, on generated reports."""

from itertools import combinations
from random import Random

import pytest

from mufakat_server.services.base.node.space.decision import DiskState, Member, Report, decide
from mufakat_server.services.base.replicated.room import AMPLE, Room

CASES = 300


def any_report(random: Random) -> Report:
    room = Room(*[random.choice((AMPLE, random.randrange(100))) for _ in Room._fields])
    disk = DiskState(*[random.random() < 0.2 for _ in range(3)], *[random.randrange(100) for _ in range(3)])
    return Report(room, disk._replace(is_awaited=random.random() < 0.1), keeps_up=random.random() < 0.7)


class Case:
    """A group of up to five voters and two learners, as one of its members sees it."""

    def __init__(self, seed: int) -> None:
        self.random = random = Random(seed)
        self.voters = [f"v{number}" for number in range(random.randint(1, 5))]
        names = [*self.voters, *[f"l{number}" for number in range(random.randint(0, 2))]]
        self.own, self.is_backlog = random.choice(names), random.random() < 0.5
        self.leader = random.choice(["", *self.voters])
        self.members = {
            name: Member(any_report(random), random.random() < 0.8, random.random() < 0.8) for name in names
        }
        self.members[self.own] = Member(self.members[self.own].report)
        self.running = {name: report for name, (report, *flags) in self.members.items() if all(flags)}
        subsets = (each for size in range(6) for each in combinations(self.voters, size))
        #: Each set of running voters that is a majority.
        self.majorities = [
            each for each in subsets if 2 * len(each) > len(self.voters) and {*each} <= {*self.running}
        ]
        self.decision = self.decide()

    def decide(self, **changed: Member):
        return decide(self.own, self.voters, self.members | changed, leader=self.leader, is_backlog=self.is_backlog)


@pytest.fixture(scope="module")
def cases() -> list[Case]:
    return [Case(seed) for seed in range(CASES)]


def test_the_room_is_the_most_that_fits_on_a_majority_and_a_backlog_fits_on_all_running_voters(cases):
    for case in cases:
        holders = case.majorities[-1:] if case.is_backlog else case.majorities
        sizes = [[min(case.running[name].room[field] for name in each) for each in holders] for field in (0, 1)]

        assert case.decision.room == (Room(*map(max, sizes)) if holders else None)


def test_exactly_the_short_disks_of_running_voters_stop_a_backlog(cases):
    for case in cases:
        short = [name for name, report in case.running.items() if name in case.voters and report.disk.is_short]

        assert case.decision.short_node in (short if short and case.is_backlog else [""])


def test_a_voter_is_needed_in_a_stall_and_if_no_majority_keeps_up_without_it(cases):
    for case in cases:
        able = [each for each in case.majorities if all(case.running[name].keeps_up for name in each)]
        if case.running[case.own].disk.is_awaited or not case.running.get(case.leader, Report()).keeps_up:
            able = []

        assert case.decision.is_needed == (case.own in case.voters and all(case.own in each for each in able))


def test_data_that_leaves_the_reserve_free_fits_on_each_absent_voter_whose_disk_is_not_smaller(cases):
    for case in cases:
        own, reserve = case.members[case.own].report.disk, case.decision.reserve_bytes
        behind = [name for name in case.voters if name not in case.running or not case.running[name].keeps_up]
        disks = [case.members[name].report.disk for name in behind if name != case.own]
        size = own.kept_bytes + own.left_bytes

        def is_enough(reserve, disks=disks, size=size):
            return all(size - reserve <= each.left_bytes or reserve >= each.kept_bytes for each in disks)

        assert [each.node for each in case.decision.absent] == behind
        assert reserve == next(filter(is_enough, range(100)))


def test_only_the_files_of_a_silent_member_count(cases):
    """So a shortage ends with its node, and the log needs no other part of the report."""
    for case in cases:
        for name in case.members.keys() - case.running.keys():
            member, other = case.members[name], any_report(case.random)
            files = {field: getattr(member.report.disk, field) for field in ("kept_bytes", "left_bytes")}
            report = other._replace(disk=other.disk._replace(**files))

            assert case.decide(**{name: member._replace(report=report)}) == case.decision


def test_a_learner_gets_help_but_restricts_nothing(cases):
    for case in cases:
        disk = DiskState(True, True, True, 1_000, 1_000, 0)

        found = case.decide(learner=Member(Report(Room(0, 0), disk, keeps_up=False)))

        avoided = case.decision.avoided | {"learner"}
        assert found == case.decision._replace(avoided=avoided, wants_snapshot=True, wanted_index=1_000)


def test_a_group_with_ample_space_has_no_restriction(cases):
    for case in cases:
        found = case.decide(**dict.fromkeys(case.members, Member(Report())))

        assert found._replace(is_needed=False) == type(found)(Room())


def test_all_members_and_all_orders_of_reports_give_the_same_entry(cases):
    for case in cases:
        for name in case.running:
            members = dict(case.random.sample([*case.members.items()], len(case.members)))

            found = decide(name, case.voters[::-1], members, leader=case.leader, is_backlog=case.is_backlog)

            assert found._replace(reserve_bytes=0, is_needed=False) == case.decision._replace(
                reserve_bytes=0, is_needed=False
            )
