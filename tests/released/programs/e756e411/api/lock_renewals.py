"""Renews several locks with one request, over HTTP and over the stream."""

from tests.released.programs.asking import Asking
from tests.released.programs.told import Told

from .streams import Stream

HOUR = 3600


async def program(addresses: list[str], told: Told) -> None:
    async with Asking(addresses, told) as ask:
        holds = []
        for hold in ({"key": "a", "client_id": "me"}, {"name": "b", "owner": "you"}):
            granted = await ask("POST /lock/acquire", **hold, ttl=HOUR)
            holds.append(hold | {"token": granted["token"]})
        headers = {"Idempotency-Key": "renewal", "Mufakat-Timeout-Ms": "30000"}
        for _ in range(2):
            await ask("POST /lock/renew_many", locks=holds, ttl=10 * HOUR, headers=headers)
        await reads_the_hours_left(ask, "b")

        # A lost lock does not prevent the renewal of the others.
        await ask("POST /lock/release", **holds[0])
        await ask("POST /lock/renew_many", locks=holds, ttl=20 * HOUR)
        await reads_the_hours_left(ask, "b")
        await ask("POST /lock/renew_many", locks=[holds[1] | {"token": holds[0]["token"]}], ttl=HOUR)
        for wrong in ([], [{"key": "b", "client_id": "you"}], holds[1:] * 1_001):
            await ask("POST /lock/renew_many", locks=wrong, ttl=HOUR)

        async with ask.session.ws_connect("/stream") as socket:
            stream = Stream(ask, socket)
            await stream.next("the greeting", is_told=False)
            await stream.ask([1, "lock.renew_many", {"locks": holds[1:] * 1_000, "ttl": HOUR}])
            renewal = await stream.next("", is_told=False)
            told("lock.renew_many over /stream", [renewal["ok"], sum(renewal["renewed"])])


async def reads_the_hours_left(ask: Asking, key: str) -> None:
    async with ask.session.get("/lock/status", params={"key": key}) as response:
        (holder,) = (await response.json())["holders"]
    ask.told(f"the hours left of {key}", round(holder["expires_in_s"] / HOUR))
