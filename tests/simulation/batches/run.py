"""Runs one seed: each fault once in a random order, then the remaining jobs, and then the checks."""

from collections import Counter
from math import inf
from random import Random

import aiohttp

from mufakat_server.raft.payload_refs import PayloadRef
from mufakat_server.services.base.replicated.versions import KNOWN
from mufakat_server.services.queue.replica import QueueReplica, store_of
from mufakat_server.services.simulation.node import Node
from mufakat_server.services.simulation.world import World, mufakat_world
from tests.simulation.batches import checks
from tests.simulation.batches.clients import QUEUES, Clients
from tests.simulation.batches.history import Fault
from tests.simulation.batches.requests import attempt
from tests.simulation.fixtures.heartbeats import FEW_HEARTBEATS

#: A follower that misses a few entries needs a snapshot.
SETTINGS = FEW_HEARTBEATS | {"MUFAKAT_SNAPSHOT_ENTRIES": "40", "MUFAKAT_LOG_RETAINED_BYTES_MAX": "0"}
#: The seconds of each fault. A short cut ends before the node fails its waits.
FAULTS = {"kill": 1, "stop": 2, "power loss": 1, "power loss of all": 0.2, "short cut": 2.5, "long cut": 7}
INSTALLED = "log: snapshot installed"


def replica_of(node: Node) -> QueueReplica:
    return node.context.nodes["queue"]


def until_caught_up(world: World) -> None:
    world.until_all_serve()
    index = replica_of(world.leader("queue")).core.log.last_index

    def has_caught_up() -> bool:
        replicas = [replica_of(each) for each in world.nodes.values()]
        return all(each.applied_index() >= index and each.machine.has_state for each in replicas)

    world.until(lambda: world.all_serve() and has_caught_up(), 30, "all nodes have caught up")


def until_raised(world: World) -> None:
    nodes = world.nodes.values()
    world.until(lambda: all(replica_of(each).machine.version == KNOWN for each in nodes), 10, "the newest version")


def state_hashes(world: World) -> set[tuple[int, str]]:
    async def read(node: str) -> tuple[int, str]:
        async with aiohttp.request("GET", f"{world.url(node)}/admin/hash?group=queue") as response:
            told = await response.json()
            return told["applied_index"], told["hash"]

    # An entry may commit between two reads, and only hashes of the same index can be compared.
    for _ in range(10):
        until_caught_up(world)
        found = {world.run(read(each)) for each in world.nodes}
        if len({index for index, _ in found}) == 1:
            return found
    raise AssertionError("the log keeps growing")


def run_seed(seed: int) -> Counter[str]:
    """Returns how often each case has occurred. Raises AssertionError for a violation."""
    with mufakat_world(seed, groups=("queue",), settings=SETTINGS) as world:
        until_raised(world)
        clients, random = Clients(world), Random(f"faults {seed}")
        clients.start()
        for kind in random.sample([*FAULTS], len(FAULTS)):
            world.sleep(random.uniform(0.5, 2))
            clients.history.faults.append(_inject(clients, random, kind))
        _finish(clients)

        history, shown = clients.history, world.run(_read_all(clients))
        problems = [
            *checks.check_jobs(history, shown),
            *checks.check_no_early_release(history, shown),
            *checks.check_verdicts(history, shown),
            *checks.check_waits(history, world.count),
        ]
        assert problems + world.failures == [], f"seed {seed}: {problems + world.failures}"
        assert len(state_hashes(world)) == 1, f"seed {seed}: the replicas differ"
        _count_ends(clients, shown)
        return world.cover


def _inject(clients: Clients, random: Random, kind: str) -> Fault:
    world = clients.world
    world.until_all_serve()
    leader, began_s, installed = world.leader("queue"), clients.now_s, world.cover[INSTALLED]
    nodes = [random.choice([*world.nodes.values()])]
    match kind:
        case "kill":
            nodes = [leader]
            leader.kill()
        case "stop":
            nodes[0].stop()
            world.until(lambda: not nodes[0].is_running, 30, "the node has stopped")
        case "power loss" | "power loss of all":
            nodes = nodes if kind == "power loss" else [*world.nodes.values()]
            for each in nodes:
                each.power_off()
        case "short cut":
            nodes = [random.choice([each for each in world.nodes.values() if each is not leader])]
            world.isolate(nodes[0].name)
        case "long cut":
            world.isolate(nodes[0].name)
    world.sleep(FAULTS[kind])
    healed_s = clients.now_s
    world.heal()
    until_caught_up(world)
    world.count(kind)
    names = [each.name for each in nodes]
    return Fault(kind, names, began_s, healed_s, clients.now_s, world.cover[INSTALLED] > installed)


def _finish(clients: Clients) -> None:
    """Stops the senders and the operator, and lets all jobs end."""
    world, clients.is_busy = clients.world, False
    world.until(lambda: all(each.done() for each in clients.senders), 60, "the senders have ended")

    def is_drained() -> bool:
        for task in [each for each in clients.senders + clients.tasks if each.done()]:
            task.result()
        queues = store_of(replica_of(world.leader("queue"))).queues
        return not any(queues[name].ready or queues[name].in_flight or queues[name].delayed for name in QUEUES)

    world.until(is_drained, 120, f"the jobs of seed {world.seed} have ended")
    while world.run(_redrive_finals(clients)):
        until_caught_up(world)
        world.until(is_drained, 120, f"the final jobs of seed {world.seed} have ended")
    # The response to the last ack may be on its way.
    world.sleep(checks.PROMPT_S * 2)


async def _redrive_finals(clients: Clients) -> bool:
    """Redrives the final messages that died in a batch which has succeeded later. Returns True if there was one."""
    has_found = False
    for batch in [each for each in clients.history.batches.values() if each.lineage[-1].redriven_s < inf]:
        shown = await clients.read_batch(batch)
        for row in shown["final"] if shown["state"] == "succeeded" else ():
            if row["state"] == "dead" and not clients.history.jobs[batch.name + row["when"]].deliveries:
                await clients.redrive(batch, row["msg_id"])
                has_found = True
    return has_found


async def _read_all(clients: Clients) -> checks.Shown:
    """Reads each job from each node, and each batch. Repeats the pops."""
    shown = {name: await clients.read_batch(batch) for name, batch in clients.history.batches.items()}
    for job in [each for each in clients.history.jobs.values() if each.ids]:
        for node in clients.world.nodes:
            answer = await attempt(clients.world, node, "job", msg_id=job.id)
            shown[job.name] = clients.on_read(job, answer.json())
    for each in clients.pops:
        await clients.check_pop(*each)
    return shown


def _count_ends(clients: Clients, shown: checks.Shown) -> None:
    world = clients.world
    for batch in clients.history.batches.values():
        world.count(f"batch {shown[batch.name]['state']}")
    for job in [each for each in clients.history.jobs.values() if each.when and each.ids]:
        world.count(f"final for {job.when}: {shown[job.name]['state']}")
    for node in world.nodes.values():
        if any(type(each.payload) is PayloadRef for _, each in store_of(replica_of(node)).results.items()):
            world.count("result on disk")
