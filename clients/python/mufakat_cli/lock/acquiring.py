"""Acquires a lock that outlives this process (`lock acquire`), and releases it if the user cannot get its token."""

import asyncio
import signal
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

import click

from ..output import visible
from .periods import Period

if TYPE_CHECKING:
    from mufakat._client.base import ClientBase

#: Timeout for releasing the lock after Ctrl-C.
RELEASE_SECONDS = 2.0


async def acquire_and_print(
    client: ClientBase,
    fields: Mapping[str, Any],
    wait: float,
    period: Period | None,
    print_response: Callable[[Mapping[str, Any]], None],
) -> dict[str, Any]:
    """Acquires a lock that stays held after this process exits. Returns the response, in which `ok` may be false.

    Ctrl-C or a failure to print the token releases the lock, because the user would not know that it is held. After
    the token is printed, Ctrl-C is ignored, because the command has succeeded and is about to exit.

    Args:
        fields: the fields of `lock.acquire`, except `wait` and `period`.
        print_response: prints the response if the lock was granted.

    Raises:
        MufakatError: see `mufakat.errors`.
        OSError: `print_response` could not print.
    """
    from mufakat import MufakatError

    # Check if this owner already holds the lock. If no node is reachable, this fails fast; an acquire might wait.
    status = await client.ask("lock.status", {"key": fields["key"]}, changes=False)
    had_it = any(each["owner"] == fields["client_id"] for each in status["holders"])
    try:
        response = await _acquire(client, fields, wait, period, had_it=had_it)
        if response["ok"]:
            print_response(response)
            signal.signal(signal.SIGINT, signal.SIG_IGN)
            # If Ctrl-C was pressed just before, asyncio raises it here, and the handler below releases the lock.
            await asyncio.sleep(0)
    except MufakatError:
        raise
    except BaseException:
        if not had_it:
            await _release(client, fields["key"], fields["client_id"])
        raise
    return response


async def _acquire(
    client: ClientBase, fields: Mapping[str, Any], wait: float, period: Period | None, *, had_it: bool
) -> dict[str, Any]:
    """Sends `lock.acquire` and returns the response. Releases the lock again if the next period is already done."""
    from mufakat import MufakatError

    body = {**fields, "wait": wait} | ({} if period is None else {"period": period.name})
    response = await client.ask("lock.acquire", body, wait=wait)
    try:
        if not response["ok"] or had_it or period is None or not await period.is_overtaken(client, fields["key"]):
            return response
        await client.ask("lock.release", {"key": fields["key"], "client_id": fields["client_id"]})
    except MufakatError:
        await _release(client, fields["key"], fields["client_id"])
        raise
    return {"ok": False, "reason": "done", "period": period.following}


async def _release(client: ClientBase, key: str, owner: str) -> None:
    from mufakat import MufakatError

    try:
        async with asyncio.timeout(RELEASE_SECONDS):
            await client.ask("lock.release", {"key": key, "client_id": owner})
    except MufakatError, TimeoutError:
        message = f"`{key}` may still be held. To release it: mufakat lock release {key} --owner {owner}"
        click.echo(visible(message), err=True)
