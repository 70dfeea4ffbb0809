"""Data that earlier releases stored opens whole in today's program, and so do their backups.

What there was is what the release itself said by its API (`store.py`). A few things may differ: how long something
has still to go, where copies of a cached value lie, and what a message counts for.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from mufakat_server.raft.storage.reading import read_directory
from mufakat_server.services.offline.disks import load_disk
from mufakat_server.services.offline.restore import load_backup, write_group
from mufakat_server.services.replicated.versions import KNOWN
from mufakat_server.services.simulation.world import World, open_world
from tests.released.data.opening import ROOT, asked, opened, unpacked, versions
from tests.released.data.store import GROUPS, NODES, picture

STORED = sorted(ROOT.glob("*.tar.xz"))
#: What a restart ends, and what only says where copies are.
OF_THAT_MOMENT = {"waiters", "queue_length", "state", "node"}
#: May have grown: today a message counts for more.
MAY_GROW = {"bytes", "max_bytes"}
#: How much time may have passed, seconds.
SLACK_S = 60

Folder = tuple[Path, dict[str, Any]]


@pytest.fixture(params=STORED, ids=lambda path: path.name.removesuffix(".tar.xz"))
def stored(request: pytest.FixtureRequest, tmp_path: Path) -> Folder:
    """A folder as `store.py` packed it, and what the release said."""
    return tmp_path, unpacked(request.param, tmp_path)


def differences(then: Any, now: Any, path: str = "") -> Iterator[str]:
    """What was there and is not, or is something else. Fields that are new are none."""
    name = path.rpartition("/")[2]
    if name in OF_THAT_MOMENT:
        return
    if isinstance(then, dict) and isinstance(now, dict):
        for each, value in then.items():
            yield from differences(value, now.get(each, "nothing"), f"{path}/{each}")
    elif isinstance(then, list) and isinstance(now, list) and len(then) == len(now):
        for number, (one, other) in enumerate(zip(then, now, strict=True)):
            yield from differences(one, other, f"{path}/{number}")
    elif name in MAY_GROW:
        if now < then:
            yield f"{path}: {then} became {now}"
    elif name.endswith("_s") and then is not None and now is not None:
        if abs(then - now) > SLACK_S:
            yield f"{path}: {then} became {now}"
    elif then != now:
        yield f"{path}: {then} became {now}"


def check_whole(world: World, state: dict[str, Any]) -> None:
    with open_world(world):
        world.until(lambda: versions(world) == {KNOWN}, 10, "all groups go by the rules of today")
        now = picture(lambda path, **query: asked(world, path, **query))
        then = {name: state[name] for name in now}
        again = [(answer, asked(world, path, body, key)) for path, body, key, answer in state["keyed"]]

        assert list(differences(then, now)) == []
        assert [set(each) for each in now.values()] == [set(each) for each in then.values()]
        assert all(answer.pop("replayed") for _, answer in again)
        assert [each for then, now in again for each in differences(then, now)] == []
        assert world.failures == []


def test_nodes_of_today_find_all_that_was_stored(stored: Folder) -> None:
    folder, state = stored

    check_whole(opened(folder), state)


def test_a_backup_is_restored_with_all_that_was_in_it(stored: Folder) -> None:
    folder, state = stored
    restored = folder / "restored"
    for node in NODES:
        (restored / node).mkdir(parents=True)
    for group in GROUPS:
        directories = [restored / node / group for node in NODES]
        write_group(load_backup(folder / f"{group}.backup"), *directories, voters=NODES)

    check_whole(opened(restored), state)


def test_who_waited_for_a_lock_still_stands_in_its_line(stored: Folder) -> None:
    """Until the node at which it waited starts again. This reads the folder as it was left, and changes nothing."""
    folder, state = stored

    machine = load_disk(read_directory(folder / "n3" / "lock"), "lock").machine

    for key, then in state["locks"].items():
        now = machine.inner.status(key)
        owners = dict.fromkeys(each["owner"] for each in then["waiters"])
        assert [each["owner"] for each in now["waiters"]] == list(owners)
        assert [each["token"] for each in now["holders"]] == [each["token"] for each in then["holders"]]
