"""Clients that write through all nodes, each write once and with a deadline."""

from dataclasses import dataclass
from functools import partial
from itertools import count, cycle, islice

import aiohttp

from bench.busy.clusters import Cluster
from bench.systems import KEYS
from bench.users import Address
from mufakat_cli.bench.generator import Load, OperationFailed, TaskClient
from mufakat_cli.bench.tally import Tally

CLIENTS = 8
DEADLINE_SECONDS = 10
#: Pause after a failed write, so that a node that fails quickly does not seem to fail more often.
BACKOFF_SECONDS = 0.05


@dataclass
class Outcome:
    tally: Tally
    elections: int = 0

    @property
    def writes(self) -> int:
        return self.tally.successes + self.tally.failures

    def __str__(self) -> str:
        counts = f"{self.elections} elections, {self.tally.failures} of {self.writes} writes failed"
        errors = "".join(f"\n    {times} x {error}" for error, times in self.tally.errors.most_common(3))
        return f"{counts}, slowest {self.tally.slowest_s:.2f} s{errors}"


def new_session() -> aiohttp.ClientSession:
    headers = {"Content-Type": "application/json", "Mufakat-Timeout-Ms": str(1000 * DEADLINE_SECONDS)}
    timeout = aiohttp.ClientTimeout(total=DEADLINE_SECONDS, ceil_threshold=DEADLINE_SECONDS + 1)
    return aiohttp.ClientSession(headers=headers, timeout=timeout)


async def write(session: aiohttp.ClientSession, cluster: Cluster, address: Address, body: bytes) -> str:
    """Returns the error, or an empty string if the write succeeded."""
    try:
        async with session.post("http://{}:{}".format(*address) + cluster.write_path, data=body) as response:
            text = await response.text()
    except (aiohttp.ClientError, TimeoutError) as error:
        return repr(error)
    return "" if response.status == 200 and '"ok":false' not in text else f"{response.status} {text.strip()}"


async def keep_writing(cluster: Cluster, seconds: float, value_bytes: int = 100) -> Outcome:
    """Runs `CLIENTS` clients for `seconds`. The caller counts the elections."""
    value, numbers = b"x" * value_bytes, count()

    async def write_once(address: Address) -> None:
        if error := await write(session, cluster, address, cluster.write_body(b"%d" % (next(numbers) % KEYS), value)):
            raise OperationFailed(error)

    async with new_session() as session:
        clients = [TaskClient(partial(write_once, each)) for each in islice(cycle(cluster.addresses), CLIENTS)]
        # Each write ends by its own deadline first.
        return Outcome(await Load(clients, seconds, give_up_s=2 * DEADLINE_SECONDS, backoff_s=BACKOFF_SECONDS).run())
