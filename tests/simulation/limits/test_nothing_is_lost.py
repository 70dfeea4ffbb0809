"""With default policies, a cluster at any limit refuses new data, and keeps all that it has acknowledged."""

import re
import sys
from contextlib import ExitStack, contextmanager
from importlib import import_module
from pathlib import Path
from unittest.mock import patch

import pytest

from mufakat_server.services.base.replicated.versions import KNOWN
from mufakat_server.services.operations import limits as limit_operations
from mufakat_server.services.operations.fixed_limits import FIXED_LIMITS
from mufakat_server.services.simulation.skipping import Skipping
from mufakat_server.services.simulation.world import mufakat_world
from tests.monitoring.actions import WITH_REDIS
from tests.simulation.fixtures.heartbeats import FEW_HEARTBEATS
from tests.simulation.limits import cache, locks, queues
from tests.simulation.limits.client import HTTP, Client
from tests.simulation.limits.pressures import MIB
from tests.simulation.limits.storing import ORDINARY, QUEUES, send

pytestmark = pytest.mark.long
PRESSURES = {f"{each.group} {each.limit}": each for each in (*locks.ROWS, *queues.ROWS, *cache.ROWS)}
#: Only nodes of log version 8 use this table.
UNREACHABLE = ("cache commit_senders_max",)
#: Each protocol takes at least this many steps towards the limit, and must have reached it after at most this many.
STEPS_MIN, STEPS_MAX = 3, 60
SETTINGS = WITH_REDIS | FEW_HEARTBEATS


class Noticing(int):
    """A limit that notices when the node compares it with a usage that reaches it."""

    is_reached = False

    def _compared(name):
        def compare(self, usage):
            self.is_reached |= usage >= int(self)
            return getattr(int(self), name)(usage)

        return compare

    __lt__, __le__, __gt__, __ge__ = map(_compared, ("__lt__", "__le__", "__gt__", "__ge__"))


@contextmanager
def replaced(constants):
    """Replaces each constant in its module, and in the modules that have imported it."""
    with ExitStack() as stack:
        # The rows lower some group limits further than an admin may.
        stack.enter_context(patch.object(limit_operations, "_check_limit"))
        for path, value in constants.items():
            module, _, name = path.rpartition(".")
            original = getattr(import_module(f"mufakat_server.services.{module}"), name)
            for each in [each for key, each in sys.modules.items() if key.startswith("mufakat_server.")]:
                if vars(each).get(name) is original:
                    stack.enter_context(patch.object(each, name, value))
        yield


async def use_ordinarily(client, steps):
    for _ in range(steps):
        step, protocols = client.random.choice(ORDINARY[client.group])
        await step(client, client.random.choice(protocols))


async def prepare(client, pressure):
    if pressure.limits:
        assert (await client.ask(HTTP, "admin.set_limits", group=client.group, limits=pressure.limits))["ok"]
    for queue in QUEUES if client.group == "queue" else ():
        await send(client, HTTP, queue)
    await use_ordinarily(client, 12)


async def is_reached(client, pressure, protocol, constants):
    if pressure.error is None:
        return True
    if pressure.error:
        return any(re.search(pressure.error, each) for each in client.errors[protocol])
    if constants and pressure.limit not in pressure.limits:
        return all(each.is_reached for each in constants.values())
    shown = await client.ask(HTTP, "admin.limits", group=client.group)
    limit = (shown["groups"][client.group] | shown["fixed"][client.group])[pressure.limit]
    return limit["used"] >= limit["value"] / 2


async def push(client, pressure, constants):
    """Returns a text for each protocol that has not reached the limit."""
    missed = []
    for protocol in client.random.sample(pressure.protocols, len(pressure.protocols)):
        client.errors[protocol].clear()
        for each in () if pressure.error else constants.values():
            each.is_reached = False
        for number in range(1, STEPS_MAX + 1):
            await pressure.step(client, protocol)
            if number >= STEPS_MIN and await is_reached(client, pressure, protocol, constants):
                break
        else:
            missed.append(f"{protocol} has not reached the limit; its last errors: {client.errors[protocol][-2:]}")
        await use_ordinarily(client, 4)
    await client.disconnect()
    return missed


def problems(name, seed, **earlier_rules):
    """Reaches a limit through each protocol, restarts a node, and returns what is missing or was not reached."""
    pressure = PRESSURES[name]
    constants = {path: value if pressure.error else Noticing(value) for path, value in pressure.constants.items()}
    versions = {f"base.replicated.versions.{each}": version for each, version in earlier_rules.items()}
    with (
        replaced(constants | versions),
        mufakat_world(seed, groups=(pressure.group,), settings=SETTINGS | pressure.settings) as world,
    ):
        world.until(
            lambda: world.leader(pressure.group).context.nodes[pressure.group].machine.version == KNOWN, 10, ""
        )
        client = Client(world, pressure.group, f"{name} {seed}")
        process = world.new_client()

        def run(work):
            task = process.start(work, "work")
            world.until(task.done, 600, "the client ends")
            return task.result()

        run(prepare(client, pressure))
        for node in world.nodes.values():
            if pressure.free_disk_bytes:
                node.disk.free_bytes = pressure.free_disk_bytes
            if pressure.memory_limit_bytes:
                node.memory_limit_bytes, node.resident_bytes = pressure.memory_limit_bytes, 70 * MIB
        world.sleep(6 if pressure.free_disk_bytes or pressure.memory_limit_bytes else 0)
        missed = run(push(client, pressure, constants))

        node = client.random.choice([*world.nodes.values()])
        node.kill()
        node.start()
        world.until_all_serve()
        Skipping(world)
        world.sleep(pressure.later_s)
        client.node = node.name
        lost = run(client.losses())
        run(client.disconnect())
        assert world.failures == []
        return lost + missed


@pytest.mark.parametrize("seed", [0, *(pytest.param(each, marks=pytest.mark.nightly) for each in range(1, 4))])
@pytest.mark.parametrize("limit", PRESSURES)
def test_cluster_at_a_limit_keeps_all_that_it_has_acknowledged(limit, seed):
    assert problems(limit, seed) == []


@pytest.mark.parametrize(
    ("limit", "rules", "lost"),
    [
        ("cache bytes_max", ("COPIES_SINCE", "DECLARED_COPIES_SINCE"), "value"),
        ("queue dead_bytes_max", ("DEAD_KEPT_SINCE",), "message"),
    ],
)
def test_the_defaults_of_log_version_18_lose_data(limit, rules, lost, monkeypatch):
    # These rules drop data and never refuse it, so each protocol takes all steps.
    monkeypatch.setitem(globals(), "STEPS_MAX", 10)

    assert any(each.startswith(lost) for each in problems(limit, 0, **dict.fromkeys(rules, KNOWN + 1)))


def test_each_named_limit_of_the_manual_has_a_row():
    page = (Path(__file__).parents[3] / "docs/reference/limits.md").read_text("utf-8")
    names = {f"{group} {each.name}" for group, limits in FIXED_LIMITS.items() for each in limits}
    for groups, name in re.findall(r"^\| (lock|queue|cache|each) `(\w+)`", page, re.MULTILINE):
        names |= {f"{group} {name}" for group in FIXED_LIMITS if groups in (group, "each")}
    rows = {*PRESSURES, *UNREACHABLE}

    assert names <= rows
    assert {*re.findall(r"`(\w+_(?:max|room_bytes))`", page)} - {"retry_delay_max"} <= {
        each.split()[1] for each in rows
    }
