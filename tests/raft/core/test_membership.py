"""Tests configurations: their encoding, their history in the log, and single-server changes (thesis 4)."""

from dataclasses import replace

import pytest

from mufakat_server.raft.core.errors import ConfigurationBusy, ConfigurationRefused, NotLeading
from mufakat_server.raft.core.membership import (
    ConfigurationHistory,
    changed,
    decode_configuration,
    encode_configuration,
    is_readable,
    with_member_details,
)
from mufakat_server.raft.core.messages import AppendEntries, RequestVote
from mufakat_server.raft.core.types import Configuration, HardState
from tests.raft.core.cluster import elected
from tests.raft.core.replica import (
    FOUR,
    THREE,
    Disk,
    Replica,
    acknowledge,
    acknowledge_all,
    append,
    configuration_entry,
    entry,
    follower_of,
    heartbeat,
    leader_of,
    settled_leader,
)

LEARNING = Configuration(("a", "b", "c"), ("d",))
#: A configuration with every field set.
WHOLE = Configuration(
    ("a", "b"), ("c",), (("a", "[::1]:8000"), ("b", "host:8001")), (("b", "b1"),), group_id="life", lease_ms=600
)


# Encoding


@pytest.mark.parametrize(
    ("configuration", "data"),
    [
        (Configuration(), b";"),
        (Configuration(("n1", "n2"), ("n3",)), b"n1,n2;n3"),
        (replace(WHOLE, group_id="", lease_ms=0), b"a,b;c;a=[::1]:8000,b=host:8001;b=b1"),
        (replace(WHOLE, lease_ms=0), b"a,b;c;a=[::1]:8000,b=host:8001;b=b1;life"),
        (Configuration(("n1",), lease_ms=600), b"n1;;;;;600"),
        (WHOLE, b"a,b;c;a=[::1]:8000,b=host:8001;b=b1;life;600"),
    ],
    ids=str,
)
def test_configuration_encoding_is_stable(configuration, data) -> None:
    """Later releases read these bytes from the log. Fields that earlier releases cannot read are written only when
    they are set."""
    assert encode_configuration(configuration) == data
    assert decode_configuration(data) == configuration


@pytest.mark.parametrize(
    "data",
    [b"", b"a", b"a;b;c", b"a;;;;;x", b"a;;;;;6;", b"\xff;", "é;".encode(), b"a;;b=1=2;", b"a;;b;", b"a;;;b"],
)
def test_invalid_configuration_bytes_raise_an_error(data) -> None:
    with pytest.raises(ValueError):
        decode_configuration(data)
    assert not is_readable(data)


# Single changes


@pytest.mark.parametrize(
    ("before", "change", "after"),
    [
        (THREE, {"add": "d"}, LEARNING),
        (LEARNING, {"add": "d"}, FOUR),
        (FOUR, {"remove": "d"}, THREE),
        (LEARNING, {"remove": "d"}, THREE),
        (
            WHOLE,
            {"remove": "b"},
            Configuration(("a",), ("c",), (("a", "[::1]:8000"),), group_id="life", lease_ms=600),
        ),
    ],
    ids=["new", "promoted", "voter removed", "learner removed", "binding dropped"],
)
def test_a_server_is_added_as_a_learner_promoted_or_removed(before, change, after) -> None:
    """Thesis 4.2.1. Removal drops the binding, because the server may rejoin with another disk."""
    assert changed(before, **change) == after


@pytest.mark.parametrize(
    "change",
    [{"add": "a"}, {"remove": "x"}, {"remove": "a"}],
    ids=["votes already", "no member", "last voter"],
)
def test_change_that_has_no_effect_or_leaves_no_voter_is_rejected(change) -> None:
    with pytest.raises(ConfigurationRefused):
        changed(Configuration(("a",), ("l",)), **change)


# Validation by the leader


@pytest.mark.parametrize(
    "configuration",
    [
        Configuration(("a",), ("l", "m")),
        Configuration(("a", "b", "c", "d", "e"), ("l", "m")),
        Configuration(("a", "b", "d"), ("l", "m")),
        Configuration(("a", "b"), ("d", "l", "m")),
        Configuration(("a", "b", "c", "l", "m")),
        Configuration(("a", "b", "c"), ("l", "m", "x", "y")),
        Configuration((), ("l", "m")),
    ],
    ids=["two removed", "two added", "one replaced", "out and in", "two promoted", "two learners", "no voters"],
)
def test_change_of_more_than_one_server_is_rejected(configuration) -> None:
    """Thesis 4.1: two changes at once could make two majorities without a common member."""
    leader = settled_leader(Configuration(("a", "b", "c"), ("l", "m")))

    with pytest.raises(ConfigurationRefused):
        leader.configure(configuration)
    assert leader.core.log.last_index == 1


@pytest.mark.parametrize(
    "configuration",
    [
        Configuration(("a", "b", "c"), ("c",)),
        Configuration(("c", "b", "a")),
        Configuration(("a", "b", "c", "c")),
        *(Configuration(("a", "b", "c"), (id,)) for id in ("x,y", "x;y", "é", "")),
        with_member_details(THREE, "b", address="host:1,c=evil:2"),
    ],
    ids=["both", "unsorted", "twice", "comma", "semicolon", "not ASCII", "empty id", "two addresses"],
)
def test_configuration_that_does_not_round_trip_is_rejected(configuration) -> None:
    """The configuration that the leader uses must equal the configuration in the log."""
    with pytest.raises(ConfigurationRefused):
        settled_leader().configure(configuration)


def test_change_waits_for_the_no_op_and_for_the_previous_change() -> None:
    """Thesis 4.1 and its correction (raft-dev 2015, known bug 82). The previous change may come from an earlier
    leader. A follower accepts no change."""
    leader = leader_of(disk=Disk(HardState(1), [configuration_entry(1, FOUR)]))
    assert leader.core.configuration == FOUR
    with pytest.raises(ConfigurationBusy):
        leader.configure(THREE)
    acknowledge_all(leader)

    leader.configure(THREE)
    with pytest.raises(ConfigurationBusy):
        leader.configure(FOUR)
    with pytest.raises(NotLeading):
        follower_of().configure(FOUR)


# The active configuration


def test_a_follower_uses_a_configuration_while_it_is_in_its_log() -> None:
    """Thesis 4.1: the entry counts even if uncommitted, and after a restart. If the entry is replaced, the previous
    configuration applies again."""
    follower = follower_of("b", 1)

    follower.receive(append("b", 1, new=[configuration_entry(1, FOUR)]))
    follower.restart()
    assert (follower.core.configuration, follower.core.log.commit_index) == (FOUR, 0)
    follower.receive(append("c", 2, (0, 0), [entry(1, 2)]))

    assert follower.core.configuration == THREE


def test_history_returns_the_configuration_at_each_index() -> None:
    """Known bug 46: a snapshot must carry exactly the configuration at its index. A configuration stays known after
    its entry is compacted."""
    history = ConfigurationHistory(0, THREE, [configuration_entry(2, FOUR), configuration_entry(5, LEARNING)])
    assert [history.at(index) for index in (1, 2, 4, 5)] == [THREE, FOUR, FOUR, LEARNING]
    assert (history.latest, history.latest_index) == (LEARNING, 5)

    history.compact(4)

    assert history.at(4) == FOUR
    assert not history.append([entry(6, 2)])
    assert history.append([entry(5, 2)])
    assert history.latest == FOUR


# Learners


def ask_learner(leader: Replica, *, applied: int = 1) -> None:
    """Lets learner d acknowledge the next heartbeat."""
    leader.receive(*(acknowledge(request, applied=applied) for request in heartbeat(leader, "d")))


def test_a_learner_is_promoted_once_it_has_caught_up() -> None:
    """Thesis 4.2.1: the learner must have applied an entry and lack only a few. Until then it counts in no quorum."""
    leader = settled_leader(LEARNING, learner_lag_max=3)
    ask_learner(leader, applied=0)
    for _ in range(4):
        leader.propose(b"x")
    requests = [request for request in leader.sent(AppendEntries) if request.to == "d"]
    ask_learner(leader)
    assert leader.core.configuration == LEARNING

    leader.receive(acknowledge(requests[0], applied=1))
    assert (leader.core.configuration, leader.core.log.commit_index) == (LEARNING, 1)
    ask_learner(leader)

    assert leader.core.configuration == FOUR


def test_promotion_waits_for_a_pending_change() -> None:
    """Automatic changes also happen one at a time. The next acknowledgement retries the promotion."""
    leader = settled_leader(LEARNING)
    leader.configure(Configuration(("a", "b", "c"), ("d", "m")))
    requests = {request.to: request for request in leader.sent(AppendEntries)}
    ask_learner(leader)
    assert leader.core.configuration.learners == ("d", "m")

    leader.receive(acknowledge(requests["b"]))
    ask_learner(leader)

    assert leader.core.configuration.voters == ("a", "b", "c", "d")


# Removed servers


def test_a_removed_leader_steps_down_once_its_removal_is_committed() -> None:
    """Thesis 4.2.2: the leader does not count itself. Before it steps down, it sends the commit index, which the
    peers would otherwise learn only from the next leader. It never campaigns again (known bug 14)."""
    leader = settled_leader(commit_notice_ms=40)
    leader.configure(Configuration(("b", "c")))
    removal = [request for request in leader.sent(AppendEntries) if request.entries]

    leader.receive(acknowledge(removal[0]))
    assert leader.leads
    leader.receive(acknowledge(removal[1]))

    assert not leader.leads
    assert [message.to for message in leader.sent(AppendEntries) if message.leader_commit == 2] == ["b", "c"]
    leader.run_ms(20_000)
    assert (leader.term, leader.sent()) == (1, [])


@pytest.mark.parametrize("began", [Configuration(("a", "b")), Configuration()], ids=["founder", "joined"])
def test_a_server_whose_removal_is_not_committed_still_campaigns(began) -> None:
    """Thesis 4.2.2: its log may be the only log that can win. After a restart the server does not know the commit
    index. tests/scenarios/removed_leader_is_still_needed.txt shows the full sequence."""
    log = [configuration_entry(1, Configuration(("a", "b"))), configuration_entry(2, Configuration(("b",)))]
    node = Replica(configuration=began, disk=Disk(HardState(1), log))

    node.time_out()

    assert [request.to for request in node.sent(RequestVote)] == ["b"]


@pytest.mark.long
def test_a_leader_can_be_elected_in_the_middle_of_a_change() -> None:
    """Thesis 4.2.4. The leader crashes at each step of the change."""
    for steps in range(8):
        cluster = elected()
        cluster.add("d", Configuration())
        cluster.at("a", Replica.configure, FOUR)
        for _ in range(steps):
            cluster.deliver(count=2)
        cluster.crash("a")

        cluster.run(5_000)

        assert len(cluster.leaders) == 1, steps
