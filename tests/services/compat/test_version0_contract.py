"""Tests that a change of the current state machines cannot change log version 0 unnoticed.

The classes of `services/compat` are subclasses of the current classes. If a test here fails after a change of the
current rules, keep the old behavior: put the change behind a log version, or override it in `services/compat`.
"""

import inspect
from collections import deque
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from mufakat_server.raft.state_machine import VERSION_0, ApplyContext
from mufakat_server.services.base.replicated.machine import ReplicatedMachine
from mufakat_server.services.compat import cache, idempotency, lock, queue
from mufakat_server.services.compat.conversion import Conversion
from mufakat_server.services.operations.catalogue import SERVICES
from tests.released.data import histories
from tests.services.compat.large_logs import LOGS, digest_of

#: The digests that `fc3f489` computes for the large logs. They must never change.
DIGESTS = {
    "lock_many_holds_and_waiters_expire_at_once": "c6405633b0c54b8f",
    "lock_full_wait_list_is_granted_at_once": "ef25c3bcd0159ad2",
    "lock_many_waiters_are_dropped_at_once": "7845f10455b8738b",
    "lock_many_requests_of_one_owner_wait_separately": "28d4bb561c48d89c",
    "lock_stored_responses_expire_at_once": "8985e5f6b74ec6b0",
    "queue_many_delays_end_at_once": "7db5394998cf185b",
    "queue_dequeue_skips_many_expired_messages": "4f131b9d6d2c990a",
    "queue_many_dead_letters_are_kept_and_redriven": "3579232712fa1222",
    "queue_delivery_is_limited_by_size": "dd8e99a5f9fb310a",
    "queue_stored_responses_have_no_size_limit": "c71e30cd90127706",
    "queue_idle_queues_fill_the_group": "7d7ef5409a17c4c1",
    "cache_many_lines_expire_at_once": "0b79a6ad845d8414",
    "cache_many_lines_are_invalidated_at_once": "9bd93c9577f9e2ed",
    "cache_many_tags_are_invalidated_during_a_fill": "d5f1223139bc913f",
    "cache_one_write_evicts_many_lines": "f0c0b2e0bba34695",
}
#: The limits of `fc3f489` that version 0 reads from the current declarations. Most are too high for a test log.
LIMITS = {
    "lock": {
        "holds_max": 1_000_000,
        "holders_per_key_max": 10_000,
        "waiters_per_key_max": 10_000,
        "waiters_max": 100_000,
    },
    "queue": {"queues_max": 10_000, "in_flight_per_queue_max": 100_000},
    "cache": {"lines_max": 1_000_000, "bytes_max": 256 << 20, "fill_leases_max": 100_000},
}
#: The subclasses for version 0, and the attributes that they add. Everything else that they define is an override.
ADDED = {
    cache.Version0CacheMachine: {"hand_over"},
    cache.Version0Store: set(),
    cache._Version0Lines: set(),
    idempotency.Version0Table: {"hand_over"},
    lock.Version0LockMachine: {"hand_over", "_already_waits"},
    lock.Version0LockState: set(),
    lock.Version0Tables: set(),
    queue.Version0Capacity: set(),
    queue.Version0Queue: set(),
    queue.Version0QueueMachine: {"hand_over", "_ttl_ms", "_with_queue_ttl"},
    queue.Version0Store: set(),
}

each_group = pytest.mark.parametrize("group", SERVICES)


def version0_machine(group: str) -> ReplicatedMachine:
    return SERVICES[group].replicated(VERSION_0)


# The rules


@pytest.mark.long
@pytest.mark.parametrize("name", LOGS)
def test_a_large_log_has_the_same_effect_as_in_fc3f489(name: str) -> None:
    assert DIGESTS[name] == digest_of(name, version0_machine, ApplyContext)


@each_group
def test_the_inherited_limits_are_those_of_fc3f489(group: str) -> None:
    in_force = version0_machine(group).limits.in_force

    assert LIMITS[group] == {name: in_force[name] for name in LIMITS[group]}


@pytest.mark.parametrize("cls", ADDED, ids=lambda cls: cls.__name__)
def test_each_override_replaces_an_attribute_of_the_current_class(cls: type) -> None:
    """After a rename in the current class, an override would be ignored, and the current rule would apply."""
    defined = {name for name in vars(cls) if not name.startswith(("__", "_abc"))}

    assert ADDED[cls] == {name for name in defined if not hasattr(cls.__base__, name)}


def test_each_subclass_for_version_0_is_checked() -> None:
    modules = (cache, idempotency, lock, queue)
    classes = {cls for module in modules for _, cls in inspect.getmembers(module, inspect.isclass)}

    assert set(ADDED) == {cls for cls in classes if "Version0" in cls.__name__}


# The upgrade


def attributes_of(instance: object) -> set[str]:
    """Returns the names of all data attributes, including slots and those whose default is in the class."""
    names = set(getattr(instance, "__dict__", ()))
    for cls in type(instance).__mro__:
        names |= {
            name
            for name, value in vars(cls).items()
            if name.islower()
            and not name.startswith(("__", "_abc"))
            and not (callable(value) or isinstance(value, property | classmethod))
        }
    return names


def contents_of(value: Any) -> Any:
    """Returns a form of `value` that is compared by its contents, even if its class has no `__eq__`."""
    if value is None or isinstance(value, int | float | str | bytes):
        return value
    if isinstance(value, dict):
        return [(key, contents_of(each)) for key, each in value.items()]
    if isinstance(value, list | tuple | deque):
        return [contents_of(each) for each in value]
    return {name: contents_of(getattr(value, name)) for name in attributes_of(value)} or value


def converted_objects(group: str, machine: Any) -> Iterator[tuple[Conversion, Any]]:
    """Yields the objects of a `ReplicatedMachine` that the upgrade converts, each with its conversion."""
    inner = machine.inner
    yield idempotency.TABLE, machine.idempotency
    if group == "lock":
        yield from ((lock.MACHINE, inner), (lock.STATE, inner.state), (lock.TABLES, inner.state.tables))
    elif group == "cache":
        yield from ((cache.MACHINE, inner), (cache.STORE, inner.store), (cache.LINES, inner.store.lines))
    else:
        yield from ((queue.MACHINE, inner), (queue.STORE, inner.store))
        yield from ((queue.QUEUE, each) for each in inner.store.queues.values())


def empty_objects(group: str) -> dict[Conversion, Any]:
    """Returns a new object of the current rules for each conversion."""
    machine: Any = SERVICES[group].replicated()
    if group == "queue":
        machine.inner.store.queue("q")
    return dict(converted_objects(group, machine))


@each_group
def test_the_upgrade_names_each_attribute_once(group: str) -> None:
    """Add a new attribute to `moved` if version 0 changes it, and otherwise to `unused`."""
    for conversion, instance in empty_objects(group).items():
        named = [*conversion.moved, *conversion.replaced, *conversion.unused]

        assert sorted(attributes_of(instance)) == sorted(named), type(instance).__name__


@each_group
def test_version_0_changes_no_attribute_that_the_upgrade_leaves_behind(group: str) -> None:
    """Replays a log of `fc3f489`, in which the state is also restored from its own snapshots."""
    _, log, _ = histories.read(Path(histories.__file__).with_name(f"fc3f489-{group}.history"))
    replay = histories.Judged(version0_machine(group), ApplyContext, group)
    initial = {
        conversion: {name: contents_of(getattr(instance, name)) for name in conversion.unused}
        for conversion, instance in empty_objects(group).items()
    }

    for index, (time_ms, command) in enumerate(log, 1):
        replay.carry_out(time_ms, command)
        if index % 130 == 0:
            replay.machine.restore(list(replay.machine.snapshot()))
        if index % 10:
            continue
        for conversion, instance in converted_objects(group, replay.machine):
            unused = {name: contents_of(getattr(instance, name)) for name in conversion.unused}
            # `again` belongs only to version 0, and `hand_over` cancels its requests.
            named = {*conversion.moved, *conversion.replaced, *conversion.unused, "again"}
            assert initial[conversion] == unused, f"entry {index}"
            assert set() == attributes_of(instance) - named, f"entry {index}"
