"""An application test that uses `mufakat.testing.simulated_cluster`.

The test runs in a subprocess, so that a recording uses the node code of the release.
"""

from __future__ import annotations

import json
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

import mufakat
import mufakat.testing

if TYPE_CHECKING:
    from tests.released.programs.shell import Shell

EVENING = datetime(2026, 3, 1, 22, tzinfo=UTC)


def program(shell: Shell) -> None:
    printed = subprocess.check_output([sys.executable, "-P", __file__], env=shell.environ, cwd=shell.folder)
    for what, value in json.loads(printed).items():
        shell.told(what, value)


async def a_night_with_faults(nodes: Any) -> dict[str, Any]:
    results = {"addresses": len(nodes.addresses), "world": sorted(nodes.world.nodes)}
    async with mufakat.connect(nodes.addresses) as mk:
        queue = mk.queue("reminders")
        await queue.send("water the plants", at=EVENING + timedelta(hours=10))
        failover = await nodes.kill_leader("queue")
        results["kill_leader"] = [failover.old != failover.new, await nodes.leader("queue") == failover.new]
        await nodes.start(failover.old)
        for begin, end in ((nodes.kill, nodes.start), (nodes.stop, nodes.start), (nodes.freeze, nodes.thaw)):
            await begin("node1")
            await end("node1")
        await nodes.cut("node2")
        await nodes.mend()
        for minutes in (599, 601):
            await nodes.sleep_until(EVENING + timedelta(minutes=minutes))
            results[f"ready at {nodes.datetime.now(UTC):%H:%M}"] = (await queue.stats())["ready"]
    return results


if __name__ == "__main__":
    with mufakat.testing.simulated_cluster(nodes=3, seed=7, now=EVENING) as cluster:
        print(json.dumps(cluster.run(a_night_with_faults(cluster), within=86_400)))
