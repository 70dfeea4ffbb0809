"""Reads the log and the new fields of a node's status, moves a leadership, checks payloads, and records a backup."""

from tests.released.programs.asking import Asking
from tests.released.programs.told import ANY, Told, kinds_of

STATUS_FIELDS = ("added_nodes", "empty", "initial_members", "partition", "partitions_allowed", "site")


async def program(addresses: list[str], told: Told) -> None:
    async with Asking(addresses, told) as ask:
        await reads_the_status(ask)
        await ask("GET /admin/limits", group="queue", is_of_moment=True)
        await ask("POST /lock/acquire", key="a", client_id="me")
        await ask("GET /log", group="lock", limit=1, to=0, is_of_moment=True)
        await ask("POST /admin/record_backup", group="lock", age_s=60, is_of_moment=True)
        await ask("GET /backups", group="lock", is_of_moment=True)
        await checks_payloads(ask)
        await moves_the_leadership(ask)


async def reads_the_status(ask: Asking) -> None:
    """The values depend on the host and on the way in which the cluster was started."""
    async with ask.session.get("/status") as response:
        status = await response.json()
    found = {name: name in status and ANY for name in STATUS_FIELDS}
    found["disk"] = {"margin_bytes": kinds_of(status["disk"]["margin_bytes"])}
    found["groups"] = {"queue": {"damaged_payloads": status["groups"]["queue"]["damaged_payloads"]}}
    ask.told("GET /status", {"answer": found})


async def checks_payloads(ask: Asking) -> None:
    await ask("POST /queue/push", queue="jobs", payload="x" * 600)
    await ask("POST /admin/check_payloads", group="queue", is_of_moment=True)
    await ask.wait("/admin/payload_check", lambda found: not found["check"]["running"])
    await ask("GET /admin/payload_check", group="queue", is_of_moment=True)


async def moves_the_leadership(ask: Asking) -> None:
    headers = {"Mufakat-Timeout-Ms": "30000"}
    moved = await ask("POST /admin/transfer_leader", group="lock", headers=headers, is_of_moment=True)
    await ask("POST /admin/transfer_leader", group="lock", to=moved["previous"], is_of_moment=True)
    await ask("POST /lock/acquire", key="b", client_id="me")
    async with ask.session.get("/elections?group=lock") as response:
        election = (await response.json())["groups"]["lock"]["elections"][-1]
    found = {"resumed_after_ms": "resumed_after_ms" in election and None}
    ask.told("GET /elections", {"answer": {"groups": {"lock": {"elections": [found]}}}})
