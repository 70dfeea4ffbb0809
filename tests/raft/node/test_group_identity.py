"""Tests the group identity, which the code calls `life` (raft/group_identity.py, docs/operate/membership.md). A
group gets its identity once, every disk stores it, and data with different identities is never mixed."""

import pytest

from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import Configuration, HardState, SnapshotMeta
from mufakat_server.raft.group_identity import (
    ANY_LIFE,
    UNKNOWN_LIFE,
    given_life,
    is_life,
    is_restored,
    may_be_the_same,
    restored_life,
)
from mufakat_server.raft.peer_messages import ADD, MemberChange
from mufakat_server.raft.storage.incarnation import load_life, save_life
from tests.helpers import eventually
from tests.raft.node.joining_group import AdmittingGroup
from tests.raft.storage.memory import MEMORY_DIRECTORY, MemoryFiles, open_memory_storage

IDS = ("a", "b", "c")


@pytest.fixture
async def group():
    async with AdmittingGroup() as group:
        yield group


def restored_disk(life: str, index: int = 100) -> MemoryFiles:
    """Returns a disk with the files that a restore writes."""
    files = MemoryFiles()
    storage, _ = open_memory_storage(files)
    meta = SnapshotMeta(index, 1, 0, Configuration(IDS, life=life))
    storage.save_snapshot(meta, [b"restored"])
    storage.write([Persist(HardState(1), (), meta)])
    storage.close()
    return files


async def one_life(group: AdmittingGroup) -> str:
    """Waits until all running nodes have the same group identity, and returns it."""

    def known() -> set[str]:
        return {node.life for node in group.nodes.values()}

    await eventually(lambda: len(known()) == 1 and all(map(is_life, known())))
    return known().pop()


async def written(group: AdmittingGroup, id: str, life: str) -> None:
    """Waits until the identity file next to the node's log contains `life`."""
    await eventually(lambda: load_life(MEMORY_DIRECTORY, fresh=False, files=group.files[id]) == life)


# Compatible identities


@pytest.mark.parametrize(
    ("one", "other", "same"),
    [
        ("given", "given", True),
        ("given", "given too", False),
        ("given", "restored", False),
        ("restored", "restored too", False),
        (UNKNOWN_LIFE, "given", True),
        (UNKNOWN_LIFE, "restored", False),
        (UNKNOWN_LIFE, UNKNOWN_LIFE, True),
        (ANY_LIFE, "restored", True),
        (ANY_LIFE, UNKNOWN_LIFE, True),
    ],
)
def test_data_can_belong_to_one_group_only_if_the_identities_are_compatible(one, other, same):
    """Restored data always has an identity, so data without one cannot belong to a restored group."""
    lives = {"given": given_life(), "given too": given_life(), "restored": restored_life(7)}
    lives["restored too"] = restored_life(7)

    pair = [lives.get(name, name) for name in (one, other)]

    assert may_be_the_same(*pair) is same
    assert may_be_the_same(*reversed(pair)) is same


# Assigning an identity


async def test_new_group_agrees_on_an_identity_and_every_disk_stores_it(group):
    await group.found()
    life = await one_life(group)
    for id in IDS:
        await written(group, id, life)
        await group.crash(id)

    nodes = [group.run(id) for id in IDS]

    assert {node.life for node in nodes} == {life}
    assert not is_restored(life)
    await group.leader()
    assert await one_life(group) == life


async def test_upgraded_group_gets_an_identity_once_all_members_support_it(group):
    """This needs no operator action, and the leader proposes no entry that a member cannot read."""
    group.earlier_version = set(IDS)
    leader = await group.found()
    await leader.propose(b"x")
    before = {node.life for node in group.nodes.values()}

    group.earlier_version = set()
    life = await one_life(group)

    assert before == {UNKNOWN_LIFE}
    assert is_life(life)
    assert await leader.propose(b"y") == 2


async def test_joining_node_adopts_the_group_identity(group):
    life = restored_life(7)
    for id in IDS:
        group.files[id] = restored_disk(life)
        group.run(id)
    leader = await group.leader()
    newcomer = group.run("d", joins=True)
    before = newcomer.life

    await leader.membership.change(MemberChange(ADD, "d", "d:1"))

    await eventually(lambda: "d" in leader.core.configuration.voters)
    assert before == ANY_LIFE
    assert await one_life(group) == life
    await written(group, "d", life)


# Disks with another identity


async def test_identity_in_the_log_overrides_the_identity_file(group):
    """The file may have been copied from another directory."""
    life = restored_life(7)
    group.files["a"] = restored_disk(life)
    save_life(MEMORY_DIRECTORY, given_life(), files=group.files["a"])

    node = group.run("a")

    assert node.life == life
    await written(group, "a", life)
