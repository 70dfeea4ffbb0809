"""Tests the log version of a group: how it is raised, which commands it allows, and how it stops an older node."""

import re
from inspect import getsource, signature
from typing import Any

import pytest

from mufakat_cli.cluster_view import ClusterView
from mufakat_cli.reports import GroupReport, NodeReport
from mufakat_server.common.wire import pack, unpack
from mufakat_server.raft.errors import NotKnownToAll
from mufakat_server.raft.state_machine import FIRST_VERSION, VERSION_0, ApplyContext
from mufakat_server.raft.storage import UnknownFormat
from mufakat_server.services.base.api.errors import from_raft
from mufakat_server.services.base.node.damaged import note_release
from mufakat_server.services.base.node.exit_reasons import advice_for, describe
from mufakat_server.services.base.replicated import versions
from mufakat_server.services.base.replicated.envelope import encode_command, fingerprint, propose
from mufakat_server.services.base.replicated.limits import SetLimits
from mufakat_server.services.base.replicated.machine import RAISED_TOPIC, ReplicatedMachine
from mufakat_server.services.base.replicated.versions import (
    KNOWN,
    RaiseVersion,
    UnknownCommand,
    UnknownVersion,
    since,
)
from mufakat_server.services.lock.replicated.commands import Acquire
from mufakat_server.services.operations.catalogue import SERVICES
from mufakat_server.services.tools.launcher.backends.backend import NodeProcess
from mufakat_server.services.tools.launcher.commands.status import version_remarks
from mufakat_server.services.tools.launcher.inspection.local_view import LocalNode
from mufakat_server.services.tools.launcher.topology import Node as TopologyNode
from mufakat_server.services.tools.offline.disks import loaded_machine
from tests.helpers import serving
from tests.services.base.version_tools import Node, applied, write_raised
from tests.services.node_in_process import node_app, why_lock_is_not_ready
from tests.services.releases import NEXT, EarlierNote, Note, Take, nexts, todays
from tests.services.sample_states import digest

# Raising the version


def test_the_version_never_decreases():
    machine = ReplicatedMachine(SERVICES["lock"].machine)

    told = applied(machine, *map(RaiseVersion, (3, 2, 3, 7, FIRST_VERSION)))

    assert [answer["version"] for answer, _ in told] == [3, 3, 3, 7, 7]
    assert [events for _, events in told] == [[(RAISED_TOPIC, 3)], [], [], [(RAISED_TOPIC, 7)], []]
    assert machine.version == 7


def test_a_version_entry_also_advances_the_cluster_time():
    machine = nexts()
    applied(machine, Acquire("k", "a", ttl_ms=10))

    machine.apply(ApplyContext(2, 2_000), encode_command(RaiseVersion(NEXT)))

    assert machine.next_due_ms() is None


def test_an_older_release_stops_and_names_the_required_version():
    machine = todays()

    with pytest.raises(UnknownVersion) as caught:
        applied(machine, RaiseVersion(NEXT))

    assert str(caught.value) == (
        f"entry 1 begins version {NEXT} of the group's log, and this release knows version {KNOWN}"
    )
    assert machine.version == FIRST_VERSION
    assert describe(caught.value) == str(caught.value)
    assert "start the node with a release that supports it" in advice_for(caught.value)
    assert isinstance(caught.value, UnknownCommand)


# Snapshots and backups


def test_a_snapshot_of_a_later_version_is_rejected_without_changing_the_state():
    machine, earlier = nexts(), todays()
    applied(machine, Acquire("k", "a"), RaiseVersion(NEXT))
    applied(earlier, Acquire("mine", "a"))
    before = digest(earlier)

    with pytest.raises(UnknownVersion, match=f"the snapshot has version {NEXT} of the group's log"):
        earlier.restore(machine.snapshot())

    assert digest(earlier) == before
    with pytest.raises(UnknownFormat, match="use the version that wrote it, or a newer one"):
        loaded_machine("lock", machine.snapshot(), "lock")


# A real node


@pytest.mark.long
@pytest.mark.parametrize("snapshot", [False, True], ids=["log", "snapshot"])
async def test_a_group_with_data_of_a_later_version_does_not_start(tmp_path, snapshot):
    """The node serves its other groups, names the required release, and keeps the data even if asked to repair."""
    write_raised(tmp_path / "data" / "lock", snapshot=snapshot)
    files = {path.name for path in (tmp_path / "data" / "lock").iterdir()}

    async with serving(node_app(tmp_path, groups="lock,queue")) as client:
        reason = await why_lock_is_not_ready(client)
        refused = await client.post("/lock/acquire", json={"key": "k", "client_id": "me"})
        served = await client.post("/queue/push", json={"queue": "q", "payload": 1})
        repairs = [await client.post("/admin/repair", json=body) for body in ({}, {"group": "lock"})]
        repaired = {(each.status, (await each.json())["detail"]) for each in repairs}
        status = await (await client.get("/status")).json()
        page = await (await client.get("/metrics")).text()

    needs = f"a release that supports log version {NEXT}"
    assert repaired == {(400, f"The data of `lock` is not damaged, but from a newer release. Install {needs}.")}
    assert (status["refused"], status["too_new"]) == ({}, {"lock": needs})
    assert 'mufakat_group_refused{group="lock"} 0.0' in page and 'mufakat_group_too_new{group="lock"} 1.0' in page
    assert f"version {NEXT} of the group's log, and this release knows version {KNOWN}" in reason
    assert reason.endswith(f"the data needs no repair: install {needs}")
    assert (refused.status, served.status) == (503, 200)
    assert {path.name for path in (tmp_path / "data" / "lock").iterdir()} >= files


async def test_an_older_release_names_the_release_that_ran_on_its_data(tmp_path):
    write_raised(tmp_path / "data" / "lock", snapshot=False)
    for known, release in ((KNOWN, "1.0.0"), (NEXT, "2.0.0"), (KNOWN, "1.0.1")):
        note_release(tmp_path / "data", known, release)

    async with serving(node_app(tmp_path, groups="lock")) as client:
        assert (await why_lock_is_not_ready(client)).endswith("install release 2.0.0 or a newer one")


def seat(id: str, known: int, version: int = FIRST_VERSION, membership: str = "voter") -> LocalNode:
    """Returns a member of the `lock` group. `known=0` means that the node is not running."""
    told = GroupReport("follower", 1, None, version=version, known=known)
    answer = NodeReport(id, None, groups={"lock": told}) if known else "does not run"
    return LocalNode(id, answer, {"lock": membership}, TopologyNode(id, ("lock",), 8_000), NodeProcess(1, "running"))


def test_mufakat_status_names_the_nodes_that_block_a_version_raise():
    """There is no remark if all members support the same version, or if only a removed node is older."""
    mixed = ClusterView((seat("node1", 2), seat("node2", 1), seat("node3", 0), seat("node4", 1, membership="none")))
    alike = ClusterView((seat("node1", 2), seat("node2", 2), seat("node3", 1, membership="none")))

    assert version_remarks(mixed) == [
        "lock: the log stays at version 1 until all members support version 2; node2, node3 do not report it."
    ]
    assert version_remarks(alike) == []
    assert version_remarks(ClusterView((seat("node1", 2, 2), seat("node2", 0)))) == []


# Proposals


async def test_a_new_command_is_rejected_until_the_version_is_raised():
    node = Node(nexts())

    await propose(node, Acquire("k", "a"))
    with pytest.raises(NotKnownToAll) as caught:
        await propose(node, Take("k"))
    applied(node.machine, RaiseVersion(NEXT))
    await propose(node, Take("k"))

    assert [unpack(data)[0] for data in node.proposed] == ["acquire", "take"]
    refusal = from_raft(caught.value)
    assert refusal is not None
    assert (refusal.status, refusal.reason) == (503, "not_ready")
    assert refusal.detail == "Some nodes of the group do not support this request yet; upgrade all of them first."


async def test_a_new_field_is_encoded_only_if_it_differs_from_its_default():
    """An upgraded node can therefore keep proposing the command while other nodes do not know the new field."""
    node = Node(nexts())

    await propose(node, Note("a"))
    with pytest.raises(NotKnownToAll):
        await propose(node, Note("b", more=1))
    applied(node.machine, RaiseVersion(NEXT))
    await propose(node, Note("b", more=1))
    with pytest.raises(NotKnownToAll):
        await propose(node, Note("c", most="x"))

    assert node.proposed == [encode_command(EarlierNote("a")), pack(["note", ["b", 1], None, None])]
    assert since(Note("c", most="x")) == NEXT + 1
    assert unpack(encode_command(Note("c", most="x")))[1] == ["c", 0, "x"]
    assert fingerprint(Note("a")) == fingerprint(EarlierNote("a"))


def test_a_release_fails_to_start_if_a_command_is_newer_than_its_version():
    with pytest.raises(AssertionError, match="newer than the supported version"):
        ReplicatedMachine(nexts()._make_inner, KNOWN)


# The commands of each version


#: Commands that all groups have.
OF_EVERY_GROUP = {"+set_limits": "limits", "raise_version": "version"}
#: The commands and fields that nodes of the first log version can read. Never change this table.
#: A later command must declare `SINCE`, and a later field must be in `FIELDS_SINCE`, with a version from
#: `services.base.replicated.versions`.
#: A plus marks the parts that version 0 (`fc3f489`) lacks: a whole command, or a field and all fields after it.
FIRST_COMMANDS: dict[str, dict[str, str]] = {
    "lock": {
        "acquire": "key owner exclusive ttl_ms wait_ms waiter node boot",
        "release": "key owner +token",
        "renew": "key owner ttl_ms +token",
        "force_release": "key owner",
        "cancel_wait": "key owner waiter",
        "+cancel_waits": "waits",
        "drop_waiters": "node boot_kept",
        **OF_EVERY_GROUP,
    },
    "queue": {
        "enq": "queue payload priority delay_ms ttl_ms",
        "enq_batch": "messages",
        "deq": "queue max visibility_ms waits",
        "pop": "queue waits",
        "ack": "msg_id receipt",
        "ack_batch": "messages",
        "nack": "msg_id receipt delay_ms unseen",
        "+give_back": "deliveries",
        "extend": "msg_id receipt visibility_ms",
        "reject": "msg_id receipt",
        "config": "queue visibility_ms max_deliveries max_messages max_bytes "
        "message_ttl_ms paused +max_dead max_dead_bytes dead_ttl_ms",
        "redrive": "queue before_id",
        "+purge": "queue states before_id after_id",
        "+delete": "queue force before_id after_id",
        **OF_EVERY_GROUP,
    },
    "cache": {
        "put": "key value node ttl_ms if_version tags lease",
        "mput": "items node",
        "fill": "key node lease_ms asker +claim",
        "mfill": "keys node",
        "delete": "key if_version lease",
        "+giveback": "leases",
        "incr": "key by node ttl_ms",
        "invalidate": "tag",
        **OF_EVERY_GROUP,
    },
}


def known_to(version: int, group: str) -> dict[str, str]:
    commands = FIRST_COMMANDS[group]
    if version == VERSION_0:
        commands = {name: fields.partition(" +")[0] for name, fields in commands.items() if name[0] != "+"}
    return {name.removeprefix("+"): fields.replace("+", "") for name, fields in commands.items()}


@pytest.mark.parametrize("version", [VERSION_0, FIRST_VERSION])
@pytest.mark.parametrize("group", SERVICES)
def test_newer_commands_and_fields_declare_their_version(group, version):
    """Otherwise an older node could receive a command that makes it stop."""

    def fields(command: Any) -> str:
        later = command.FIELDS_SINCE
        return " ".join(name for name in signature(command).parameters if later.get(name, 0) <= version)

    commands = (*SERVICES[group].machine().command_types(), SetLimits, RaiseVersion)
    found = {command.OP: fields(command) for command in commands if command.SINCE <= version}

    assert found == known_to(version, group)


@pytest.mark.parametrize("group", SERVICES)
def test_newer_fields_are_last_and_have_defaults(group):
    for command in SERVICES[group].machine().command_types():
        later = command.FIELDS_SINCE
        fields = signature(command).parameters
        names = list(fields)

        assert set(names[len(names) - len(later) :]) == set(later), command.OP
        assert {name: fields[name].default for name in later} == versions.later_defaults(command)


def test_table_of_versions_lists_each_command_and_rule_under_its_version():
    _, *parts = re.split(r"^# Version (\d+)\.", getsource(versions), flags=re.MULTILINE)
    table = dict(zip(map(int, parts[::2]), parts[1::2], strict=True))

    assert [*table] == [*range(KNOWN + 1)]
    for version, text in table.items():
        assert {*re.findall(r"^\w+_SINCE = (.*)", text, re.MULTILINE)} <= {str(version)}
    for command in (each for service in SERVICES.values() for each in service.machine().command_types()):
        for version in {command.SINCE, *vars(command).get("FIELDS_SINCE", {}).values()}:
            assert version <= FIRST_VERSION or re.search(rf"`{command.__name__}\b", table[version]), command
