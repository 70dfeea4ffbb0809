"""Tests that the current code reads all data and backups that earlier releases wrote.

The expected state consists of the release's own API responses (`store.py`). Remaining times, the locations of
cached copies, and the bytes counted for a message may differ.
"""

import asyncio
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from mufakat_server.raft.storage.reading import read_directory
from mufakat_server.services.base.replicated.floor import FLOOR
from mufakat_server.services.base.replicated.versions import KNOWN
from mufakat_server.services.queue.replicated.model.queue_sets import QueueSet
from mufakat_server.services.simulation.world import World, open_world
from mufakat_server.services.tools.offline.disks import load_disk
from mufakat_server.services.tools.offline.restore import load_backup, write_group
from tests.released import NEWEST, since
from tests.released.data.opening import ROOT, asked, opened, picture_of, redis_replies, running, unpacked, versions
from tests.released.data.store import GROUPS, HOUR, NODES, TURNS, VARIANTS
from tests.tiers import long_unless

STORED = sorted(ROOT.glob("*.tar.xz"))
#: Fields that a restart or a restore changes, or that only describe the location of cached copies.
OF_THAT_MOMENT = {"waiters", "queue_length", "state", "node", "mark"}
#: Fields that may have increased, because the current code counts more bytes for a message.
MAY_GROW = {"bytes", "max_bytes"}
#: The tolerance for time fields, in seconds.
SLACK_S = 60
#: The log version that unsets these queue settings, and their earlier defaults.
NEW_DEFAULTS_SINCE = 19
OLD_DEFAULTS = {"max_dead": 100_000, "max_dead_bytes": 64 << 20, "dead_ttl": 14 * 86_400, "retry_delay": 0}

Folder = tuple[Path, dict[str, Any]]


@pytest.fixture(
    params=[pytest.param(path, marks=long_unless(path.name.startswith(NEWEST))) for path in STORED],
    ids=lambda path: path.name.removesuffix(".tar.xz"),
)
def stored(request: pytest.FixtureRequest, tmp_path: Path) -> Folder:
    """The directory of an extracted archive, and the API responses that the release recorded."""
    return tmp_path, unpacked(request.param, tmp_path)


def differences(then: Any, now: Any, path: str = "") -> Iterator[str]:
    """Yields the values of `then` that are missing or different in `now`. Ignores new fields."""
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


def apply_new_defaults(then: dict[str, Any]) -> None:
    """Changes a recorded picture as the upgrade does. Settings with other values than the old defaults stay."""
    for queue, stats in then["queues"].items():
        settings = stats["settings"]
        unset = {name: None for name, default in OLD_DEFAULTS.items() if settings.get(name) == default}
        settings |= unset
        if "retry_delay" in unset and settings["retry_delay_max"] == HOUR:
            settings["retry_delay_max"] = 300
        if "dead_ttl" in unset:
            for message in then["messages"][f"{queue} dead"]:
                message["expires_in_s"] = None


def check_redis(world: World, recorded: list[tuple[str, Any]]) -> None:
    replies = redis_replies(world, [command for command, _ in recorded])
    for (command, then), now in zip(recorded, replies, strict=True):
        assert (pytest.approx(then, abs=SLACK_S) if command.startswith("TTL ") else then) == now, command


def check_changes(world: World) -> None:
    """Changes each group through one node, and reads the changes through the other."""
    assert asked(world, "/lock/acquire", {"key": "changed", "client_id": "me"})["ok"]
    assert asked(world, "/cache/put", {"key": "changed", "val": 1, "ttl": HOUR})["ok"]
    # Releases before the floor have neither this setting nor a list of queues.
    assert asked(world, "/queue/config", {"queue": "changed", "concurrency": 1})["ok"]
    assert asked(world, "/queue/push", {"queue": "changed", "payload": 2})["ok"]

    assert asked(world, "/lock/status", key="changed", node="n1")["held"]
    assert asked(world, "/cache/read", key="changed", node="n1")["value"]["value"] == 1
    assert asked(world, "/queue/deq", {"queues": ["absent", "changed"]}, node="n1")["payload"] == 2


def payloads(world: World, queue: str, state: str = "ready") -> list[Any]:
    return [each["payload"] for each in asked(world, "/queue/peek", queue=queue, state=state)["messages"]]


def received(world: World, **source: str) -> list[Any]:
    messages = asked(world, "/queue/deq", {**source, "max": 20, "visibility": HOUR})["messages"]
    return [each["payload"] for each in messages]


def stored_delivery(state: dict[str, Any], queue: str) -> dict[str, str]:
    (message,) = state["messages"][f"{queue} in_flight"]
    return {"msg_id": message["msg_id"], "receipt": message["receipt"]}


def check_mixed_slots(world: World, state: dict[str, Any]) -> None:
    """The lowest `slots` applies until its holder is gone."""
    third = {"key": "mixed", "client_id": "third", "slots": 5}
    assert asked(world, "/lock/acquire", third)["reason"] == "locked"
    wide, narrow = (each["token"] for each in state["locks"]["mixed"]["holders"])
    release = {"key": "mixed", "client_id": "narrow"}
    assert asked(world, "/lock/force_release", {**release, "max_token": wide})["reason"] == "changed"
    assert asked(world, "/lock/force_release", {**release, "max_token": narrow})["ok"]
    assert asked(world, "/lock/acquire", third)["ok"]


def check_dead_letters(world: World) -> None:
    send = {"queue": "stopped", "payload": 1}
    assert "dead letters" in asked(world, "/queue/push", send)["detail"]
    assert asked(world, "/queue/purge", {"queue": "stopped", "state": "dead"})["ok"]
    assert asked(world, "/queue/push", send)["ok"]

    assert received(world, prefix="former:") == ["job"]
    assert received(world, queue="former:failed") == ["dead", "dead"]


def check_retries(world: World, state: dict[str, Any]) -> None:
    nacked = [asked(world, "/queue/nack", stored_delivery(state, queue))["state"] for queue in ("chosen", "unset")]
    assert nacked == ["ready", "delayed"]

    send = {"payload": 2, "dedup_id": "x", "dedup": "until_started"}
    sent = [asked(world, "/queue/push", {"queue": queue, **send}) for queue in ("started", "waiting")]
    assert [(each["ok"], "duplicate" in each) for each in sent] == [(True, False), (True, True)]

    # The waiting retry takes no place, and the snooze has used no attempt.
    assert received(world, queue="unordered") == ["high"]
    snoozed = asked(world, "/queue/deq", {"queue": "snoozed"})
    assert (snoozed["payload"], snoozed["delivery"]) == ("is back", 1)


def check_preconditions(world: World, state: dict[str, Any]) -> None:
    """The marks and versions that the release has returned are still valid."""
    assert asked(world, "/queue/redrive", {"queue": "marked", "as_of": state["mark"]})["moved"] == 1
    assert payloads(world, "marked", "dead") == ["dead after"]

    change = {"queue": "chosen", "max_dead": 7, "if_version": state["queues"]["chosen"]["settings_version"]}
    assert [asked(world, "/queue/config", change)["ok"] for _ in range(2)] == [True, False]
    for schedule in state["schedules"]:
        assert asked(world, "/queue/unschedule", {"name": schedule["name"], "if_version": schedule["version"]})["ok"]

    assert asked(world, "/queue/ack", stored_delivery(state, "moving"))["ok"]
    for _ in range(50):
        if asked(world, "/queue/moves", queue="moving")["moves"][0]["state"] == "completed":
            break
        world.run(asyncio.sleep(0.2))
    assert [payloads(world, queue) for queue in ("moved", "moving")] == [["in the scope"], ["later"]]


def check_copies(world: World) -> None:
    """New copies replace the stored ones, but no protected key."""
    assert asked(world, "/cache/set_eviction", {"policy": "copies-lru"})["ok"]
    assert asked(world, "/admin/limits", {"group": "cache", "limits": {"lines_max": 100}})["ok"]
    for batch in range(5):
        items = [{"key": f"new:{batch}:{each}", "val": 1, "evictable": True} for each in range(20)]
        assert asked(world, "/cache/mput", {"items": items})["ok"]

    left = [len(asked(world, "/cache/lines", prefix=prefix)["lines"]) for prefix in ("copy:", "protected:")]
    assert left == [0, 4]


def check_version_22(world: World, state: dict[str, Any]) -> None:
    """Uses the state of `Filling.version_22`."""
    check_mixed_slots(world, state)
    check_dead_letters(world)
    check_retries(world, state)
    check_preconditions(world, state)
    check_copies(world)


def check_whole(folder: Path, state: dict[str, Any], nodes: Sequence[str]) -> None:
    """Archives from before `b5d9ecf4` have no wall clock time and no Redis replies. Only those after `f60284f9` have
    exceptions, and only those after `eca1a505` name their log version."""
    stored_version = state.get("log_version", 0)
    world, version = opened(folder, state.get("wall_us")), KNOWN if nodes == NODES else max(FLOOR, stored_version)
    with running(world, nodes):
        world.until(lambda: versions(world) == {version}, 10, "all groups have reached their version")
        check_redis(world, state.get("redis", []))
        for queue, exceptions in state.get("exceptions", {}).items():
            assert list(differences(exceptions, asked(world, "/queue/exceptions", queue=queue))) == []
        now = picture_of(world)
        then = {name: state[name] for name in now}
        if stored_version < NEW_DEFAULTS_SINCE <= version:
            apply_new_defaults(then)
        again = [(answer, asked(world, path, body, key)) for path, body, key, answer in state["keyed"]]

        assert list(differences(then, now)) == []
        assert [set(each) for each in now.values()] == [set(each) for each in then.values()]
        assert all(answer.pop("replayed") for _, answer in again)
        assert [each for then, now in again for each in differences(then, now)] == []
        check_changes(world)
        if stored_version >= 22:
            check_version_22(world, state)
        assert world.failures == []


with_and_without_n3 = pytest.mark.parametrize(
    "nodes", [NODES, pytest.param(NODES[:2], marks=pytest.mark.long)], ids=["all", "majority"]
)


@with_and_without_n3
def test_current_nodes_find_and_change_all_stored_data(stored: Folder, nodes: Sequence[str]) -> None:
    folder, state = stored

    check_whole(folder, state, nodes)


@pytest.mark.long
@pytest.mark.nightly_except("*-snapshot-*")
@with_and_without_n3
def test_restored_backup_contains_all_stored_data(stored: Folder, nodes: Sequence[str]) -> None:
    folder, state = stored
    restored = folder / "restored"
    for node in NODES:
        (restored / node).mkdir(parents=True)
    for group in GROUPS:
        directories = [restored / node / group for node in NODES]
        write_group(load_backup(folder / f"{group}.backup"), *directories, voters=NODES)

    check_whole(restored, state, nodes)


def test_lock_waiters_are_still_in_the_wait_list(stored: Folder) -> None:
    """A waiter is dropped when its node restarts, so this test reads the data directory offline."""
    folder, state = stored

    machine = load_disk(read_directory(folder / "n3" / "lock"), "lock").machine

    for key, then in state["locks"].items():
        now = machine.inner.status(key)
        owners = dict.fromkeys(each["owner"] for each in then["waiters"])
        assert [each["owner"] for each in now["waiters"]] == list(owners)
        assert [each["token"] for each in now["holders"]] == [each["token"] for each in then["holders"]]


def each_release_since(first: str) -> pytest.MarkDecorator:
    releases = [pytest.param(release, marks=long_unless(release == NEWEST)) for release in since(first)]
    return pytest.mark.parametrize("release", releases)


@pytest.mark.parametrize("variant", VARIANTS)
@each_release_since("f60284f9")
def test_stored_sharer_reads_new_values_and_then_leaves(release: str, variant: str, tmp_path: Path) -> None:
    state = unpacked(ROOT / f"{release}-{variant}.tar.xz", tmp_path)
    machine = load_disk(read_directory(tmp_path / "n1" / "cache"), "cache").machine
    assert "n1" in machine.inner.store.sharers.nodes

    with open_world(opened(tmp_path, state["wall_us"])) as world:
        assert asked(world, "/cache/put", {"key": "k2", "val": "new"})["ok"]

        assert asked(world, "/cache/read", key="k2", node="n1")["value"]["value"] == "new"
        replicas = [node.context.nodes["cache"] for node in world.nodes.values() if node.context]
        world.until(lambda: not any(each.machine.inner.store.sharers.nodes for each in replicas), 10, "nobody shares")
        assert world.failures == []


@pytest.mark.parametrize("variant", VARIANTS)
@each_release_since("eca1a505")
def test_stored_limits_exceptions_holds_and_turns_still_apply(release: str, variant: str, tmp_path: Path) -> None:
    """The releases after `f60284f9` have this state; see `Filling.version_18`."""
    state = unpacked(ROOT / f"{release}-{variant}.tar.xz", tmp_path)
    machine = load_disk(read_directory(tmp_path / "n1" / "queue"), "queue").machine
    assert QueueSet.of_list(TURNS).key in machine.inner.store.dispatcher.lists

    with open_world(opened(tmp_path, state["wall_us"])) as world:

        def taken(queue: str) -> list[Any]:
            messages = asked(world, "/queue/deq", {"queue": queue, "max": 20, "visibility": HOUR})["messages"]
            return sorted(each["payload"] for each in messages)

        limited = ("limited", "narrow", "slow", "held")
        assert [taken(queue) for queue in limited] == [[], [], [], []]

        # The acknowledgements free places, but end no pause or hold and refill no rate.
        for queue in limited:
            for message in state["messages"][f"{queue} in_flight"]:
                assert asked(world, "/queue/ack", {"msg_id": message["msg_id"]})["ok"]
        assert [taken(queue) for queue in limited] == [["more 3", "plain 2", "plain 3"], [1], [], []]

        assert asked(world, "/queue/config", {"queue": "limited", "group": "paused", "reset": True})["ok"]
        assert taken("limited") == ["paused 0", "paused 1"]
        assert asked(world, "/queue/config", {"queue": "limited", "group": "held", "paused": False})["ok"]
        assert taken("limited") == ["held 0", "held 1", "held 2", "held 3"]
        assert asked(world, "/queue/config", {"queue": "held", "paused": False})["ok"]
        assert taken("held") == [0, 1, 2]
        assert [asked(world, "/queue/deq", {"queues": TURNS})["queue"] for _ in TURNS] == [TURNS[1], TURNS[0]]
        assert world.failures == []
