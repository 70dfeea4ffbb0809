"""Clients that write through all nodes, each write once and with a deadline."""

import asyncio
import time
from collections import Counter
from dataclasses import dataclass, field

import aiohttp

from bench.busy.clusters import Cluster
from bench.systems import KEYS
from bench.users import Address

CLIENTS = 8
DEADLINE_SECONDS = 10
#: Pause after a failed write, so that a node that fails quickly does not seem to fail more often.
BACKOFF_SECONDS = 0.05


@dataclass
class Outcome:
    elections: int = 0
    writes: int = 0
    slowest_s: float = 0.0
    errors: Counter[str] = field(default_factory=Counter)

    def __str__(self) -> str:
        counts = f"{self.elections} elections, {self.errors.total()} of {self.writes} writes failed"
        errors = "".join(f"\n    {count} x {error}" for error, count in self.errors.most_common(3))
        return f"{counts}, slowest {self.slowest_s:.2f} s{errors}"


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
    outcome, value, end_s = Outcome(), b"x" * value_bytes, time.monotonic() + seconds

    async def client(address: Address) -> None:
        while (began_s := time.monotonic()) < end_s:
            outcome.writes += 1
            error = await write(session, cluster, address, cluster.write_body(b"%d" % (outcome.writes % KEYS), value))
            outcome.slowest_s = max(outcome.slowest_s, time.monotonic() - began_s)
            if error:
                outcome.errors[error] += 1
                await asyncio.sleep(BACKOFF_SECONDS)

    async with new_session() as session:
        addresses = cluster.addresses
        await asyncio.gather(*(client(addresses[number % len(addresses)]) for number in range(CLIENTS)))
    return outcome
