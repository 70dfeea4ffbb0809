"""Protects the schedule of another queue, which a node of 0.5.0 would replace or delete."""

from typing import Any

from .._client.base import ClientBase
from ..errors import Refused


async def stored_schedule(client: ClientBase, name: str) -> dict[str, Any] | None:
    """Returns the schedule with this name, of any queue."""
    page = await client.calls.ask("queue.schedules", {"prefix": name, "limit": 1}, changes=False)
    return next((each for each in page["schedules"] if each["name"] == name), None)


async def check_schedule_name(client: ClientBase, name: str, queue: str) -> None:
    """Raises `Refused` if another queue has a schedule with this name."""
    if (stored := await stored_schedule(client, name)) and stored["queue"] != queue:
        raise Refused(
            f"The queue `{stored['queue']}` already has a schedule `{name}`. "
            "Choose another name, or unschedule that one first.",
            reason="bad_request",
        )
