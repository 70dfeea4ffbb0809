"""Lets the `mufakat queue` commands work on one message group."""

from typing import TYPE_CHECKING, Any

import click

from ..connection import Cluster

if TYPE_CHECKING:
    from mufakat._client_base import ClientBase

GROUP_OPTION = click.option("--group", metavar="NAME", help="Only this message group.")


def ask_for_group(cluster: Cluster, operation: str, *, changes: bool = True, **fields: Any) -> dict[str, Any]:
    """Like `Cluster.ask`. If a node is too old for the field `group`, the error says so."""
    # Imported late, so that `--help` stays fast.
    from mufakat._connection.unsupported import ask_if_supported

    body = {name: value for name, value in fields.items() if value is not None}

    async def ask(client: ClientBase) -> dict[str, Any]:
        return await ask_if_supported(client.calls, operation, body, "group", changes=changes)

    return cluster.run(ask)
