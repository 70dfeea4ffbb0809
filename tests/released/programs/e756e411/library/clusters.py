"""Application tests that start their own clusters with `mufakat.testing`."""

import asyncio

import mufakat
import mufakat.sync
from mufakat.testing import AsyncCluster, Cluster, ClusterFailed, Failover, cluster
from tests.released.programs.asking import Asking
from tests.released.programs.shell import Shell
from tests.released.programs.told import Told
from tests.released.programs.watching import Watching


def program(shell: Shell) -> None:
    loses_nodes(shell.told)
    asyncio.run(loses_its_node(shell.told))


def loses_nodes(told: Told) -> None:
    nodes: Cluster
    with cluster(nodes=3) as nodes:
        told("Cluster", [nodes.nodes, len(nodes.addresses)])
        with mufakat.sync.connect(nodes.addresses) as mk:
            mk.queue("mail").send("hello")
            failover: Failover = nodes.kill_leader("queue")
            told("Cluster.kill_leader", [failover.old != failover.new, failover.seconds > 0])
            told("what a leader took along", mk.queue("mail").stats()["ready"])
        nodes.start(failover.old)
        told("Cluster.leader", nodes.leader("queue") in nodes.nodes)


async def loses_its_node(told: Told) -> None:
    nodes: AsyncCluster
    async with cluster(nodes=1) as nodes:
        told("AsyncCluster", [nodes.nodes, len(nodes.addresses)])
        async with mufakat.connect(nodes.addresses) as mk:
            await mk.cache().put("a", 1)
            await nodes.freeze("node1")
            await nodes.thaw("node1")
            told("AsyncCluster.leader", await nodes.leader("cache"))
            async with Asking(nodes.addresses, told) as ask, Watching(ask, key="a") as watching:
                await watching.next()
                stopping = asyncio.create_task(nodes.stop("node1"))
                await watching.next()
                await stopping
            await nodes.start("node1")
            told("what a node keeps", await mk.cache().get("a"))
        await nodes.kill("node1")
        try:
            await nodes.leader("cache")
        except ClusterFailed as error:
            told("ClusterFailed", type(error).__name__)
