"""Sends one message per line of an input (`queue send --lines`)."""

from collections.abc import Mapping
from hashlib import sha256
from typing import Any

import click

from ..connection import Cluster
from ..output import note, warn


def send_lines(
    cluster: Cluster, queue: str, lines: Mapping[int, Any], options: Mapping[str, Any], key: str | None
) -> None:
    """Sends the values in order, in atomic batches, and prints their ids.

    Args:
        lines: the values by line number.
        options: the request fields of every message.
        key: the idempotency key of the whole input.
    """
    # Imported late, so that `--help` stays fast.
    from mufakat._arguments import key_of
    from mufakat._values import batches

    try:
        # The hash leaves room for the batch's position within the maximum length of a key.
        prefix = key_of(key) and sha256(str(key).encode()).hexdigest()
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    common = {name: value for name, value in options.items() if value is not None}
    ids: list[str] = []
    try:
        for batch in batches({"payload": value, **common} for value in lines.values()):
            batch_key = prefix and f"{prefix}-{len(ids)}"
            response = cluster.ask("queue.enq_batch", idempotency_key=batch_key, queue=queue, messages=batch)
            if "warning" in response and not ids:
                warn(response["warning"])
            ids += response["msg_ids"]
    finally:
        if 0 < len(ids) < len(lines):
            click.echo(f"Sending stopped at line {[*lines][len(ids)]}. All earlier lines were sent.", err=True)

    def show() -> None:
        if ids:
            click.echo("\n".join(ids))
        else:
            note("The input has no values, so no message was sent.")

    cluster.print_response({"ok": True, "msg_ids": ids}, show)
