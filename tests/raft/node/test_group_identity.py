"""Tests the group identity, which the code calls `group_id` (raft/admission/group_identity.py,
docs/operate/membership.md). A group gets its identity once, every disk stores it, and data with different identities
is never mixed."""

import pytest

from mufakat_server.raft.admission.group_identity import (
    ANY_GROUP_ID,
    UNKNOWN_GROUP_ID,
    given_group_id,
    is_group_id,
    is_restored,
    may_be_the_same,
    restored_group_id,
)
from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import Configuration, HardState, SnapshotMeta
from mufakat_server.raft.messaging.peer_messages import ADD, MemberChange
from mufakat_server.raft.storage.incarnation import load_group_id, save_group_id
from tests.helpers import eventually
from tests.raft.node.joining_group import AdmittingGroup
from tests.raft.storage.memory import MEMORY_DIRECTORY, MemoryFiles, open_memory_storage

IDS = ("a", "b", "c")


@pytest.fixture
async def group():
    async with AdmittingGroup() as group:
        yield group


def restored_disk(group_id: str, index: int = 100) -> MemoryFiles:
    """Returns a disk with the files that a restore writes."""
    files = MemoryFiles()
    storage, _ = open_memory_storage(files)
    meta = SnapshotMeta(index, 1, 0, Configuration(IDS, group_id=group_id))
    storage.save_snapshot(meta, [b"restored"])
    storage.write([Persist(HardState(1), (), meta)])
    storage.close()
    return files


async def one_group_id(group: AdmittingGroup) -> str:
    """Waits until all running nodes have the same group identity, and returns it."""

    def known() -> set[str]:
        return {node.group_id for node in group.nodes.values()}

    await eventually(lambda: len(known()) == 1 and all(map(is_group_id, known())))
    return known().pop()


async def written(group: AdmittingGroup, id: str, group_id: str) -> None:
    """Waits until the identity file next to the node's log contains `group_id`."""
    await eventually(lambda: load_group_id(MEMORY_DIRECTORY, fresh=False, files=group.files[id]) == group_id)


# Compatible identities


@pytest.mark.parametrize(
    ("one", "other", "same"),
    [
        ("given", "given", True),
        ("given", "given too", False),
        ("given", "restored", False),
        ("restored", "restored too", False),
        (UNKNOWN_GROUP_ID, "given", True),
        (UNKNOWN_GROUP_ID, "restored", False),
        (UNKNOWN_GROUP_ID, UNKNOWN_GROUP_ID, True),
        (ANY_GROUP_ID, "restored", True),
        (ANY_GROUP_ID, UNKNOWN_GROUP_ID, True),
    ],
)
def test_data_can_belong_to_one_group_only_if_the_identities_are_compatible(one, other, same):
    """Restored data always has an identity, so data without one cannot belong to a restored group."""
    group_ids = {"given": given_group_id(), "given too": given_group_id(), "restored": restored_group_id(7)}
    group_ids["restored too"] = restored_group_id(7)

    pair = [group_ids.get(name, name) for name in (one, other)]

    assert may_be_the_same(*pair) is same
    assert may_be_the_same(*reversed(pair)) is same


# Assigning an identity


async def test_new_group_agrees_on_an_identity_and_every_disk_stores_it(group):
    await group.found()
    group_id = await one_group_id(group)
    for id in IDS:
        await written(group, id, group_id)
        await group.crash(id)

    nodes = [group.run(id) for id in IDS]

    assert {node.group_id for node in nodes} == {group_id}
    assert not is_restored(group_id)
    await group.leader()
    assert await one_group_id(group) == group_id


async def test_upgraded_group_gets_an_identity_once_all_members_support_it(group):
    """This needs no operator action, and the leader proposes no entry that a member cannot read."""
    group.earlier_version = set(IDS)
    leader = await group.found()
    await leader.propose(b"x")
    before = {node.group_id for node in group.nodes.values()}

    group.earlier_version = set()
    group_id = await one_group_id(group)

    assert before == {UNKNOWN_GROUP_ID}
    assert is_group_id(group_id)
    assert await leader.propose(b"y") == 2


async def test_joining_node_adopts_the_group_identity(group):
    group_id = restored_group_id(7)
    for id in IDS:
        group.files[id] = restored_disk(group_id)
        group.run(id)
    leader = await group.leader()
    newcomer = group.run("d", joins=True)
    before = newcomer.group_id

    await leader.membership.change(MemberChange(ADD, "d", "d:1"))

    await eventually(lambda: "d" in leader.core.configuration.voters)
    assert before == ANY_GROUP_ID
    assert await one_group_id(group) == group_id
    await written(group, "d", group_id)


# Disks with another identity


async def test_identity_in_the_log_overrides_the_identity_file(group):
    """The file may have been copied from another directory."""
    group_id = restored_group_id(7)
    group.files["a"] = restored_disk(group_id)
    save_group_id(MEMORY_DIRECTORY, given_group_id(), files=group.files["a"])

    node = group.run("a")

    assert node.group_id == group_id
    await written(group, "a", group_id)
