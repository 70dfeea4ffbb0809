"""Implements `config show` and `config set`. Both work whether the cluster is up or down."""

import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from mufakat_server.common.settings.parsers import parse_flag
from mufakat_server.common.settings.tokens import Token

from ..access import tokens_of
from ..errors import Conflict, UsageError
from ..home import Cluster, new_cluster
from ..printing import echo, table
from ..secret_change import save_step
from ..settings import ACCEPTED_VARIABLE, HIDDEN, ID_VARIABLE, SECRET_VARIABLE, assigned, changed, cluster_id, rows
from .up_and_down import LauncherContext

HEADINGS = ("SETTING", "VALUE", "FROM")
TOKEN_HEADINGS = ("TOKEN", "ROLE", "NAMES")


def show_settings(context: LauncherContext, *, as_json: bool) -> str:
    """Returns every setting with its value and source, as a table or as JSON."""
    home = context.home
    cluster = home.cluster()
    secret = HIDDEN if home.stored_secret() else "-"
    ours = [
        (ID_VARIABLE, cluster.id if cluster else "-", "generated once"),
        (SECRET_VARIABLE, secret, "generated once, or set by you"),
        *rows(cluster or new_cluster()),
    ]
    if as_json:
        return json.dumps([dict(zip(("setting", "value", "from"), row, strict=True)) for row in ours], indent=2)
    tokens: Sequence[Token] = ()
    # A manual edit may have made the tokens invalid. Show the other settings anyway; `mufakat up` reports the error.
    with suppress(UsageError):
        tokens = tokens_of(cluster.settings if cluster else {})
    names = [(each.name, each.role, "* ".join(each.prefixes) + "*" if each.is_limited else "all") for each in tokens]
    return table(HEADINGS, ours) + (f"\n\n{table(TOKEN_HEADINGS, names)}" if names else "")


def set_settings(context: LauncherContext, assignments: Sequence[str]) -> None:
    """Changes settings for all nodes. `mufakat restart` applies them to running nodes."""
    home = context.home
    with home.exclusive():
        cluster = home.cluster() or home.begin()
        backend = context.backend(cluster) if cluster.record else None
        runs = backend is not None and backend.is_running()
        given = assigned(assignments, context.environ)
        id, secret = given.pop(ID_VARIABLE, None), given.pop(SECRET_VARIABLE, None)
        if runs and id is not None:
            raise Conflict("Nodes with different cluster ids cannot connect: run `mufakat down` first.")
        # Check everything before writing anything.
        after = changed(cluster, given)
        if id is not None:
            after = replace(after, id=cluster_id(id))
        if backend is not None and runs and (secret is not None or ACCEPTED_VARIABLE in given):
            save_step(home, backend, after, secret)
        else:
            if secret is not None:
                home.save_secret(secret)
            home.keep(after)
    names = ", ".join(each.partition("=")[0] for each in assignments)
    if not runs:
        echo(f"{names}: saved for the next `mufakat up`.")
    elif _are_incompatible(cluster, after):
        echo(
            f"{names}: saved. Nodes with TLS and nodes without TLS cannot work together: run `mufakat down`, then "
            "`mufakat up`. To avoid downtime, set MUFAKAT_TLS_OPTIONAL=true temporarily (docs/operate/tls.md)."
        )
    else:
        echo(f"{names}: saved. `mufakat restart` applies it to one node at a time.")


def _are_incompatible(before: Cluster, after: Cluster) -> bool:
    """Returns True if restarted nodes cannot connect to the nodes that still run with the old settings.

    That happens if the change turns peer TLS on or off, and MUFAKAT_TLS_OPTIONAL is not true on the side with TLS.
    """
    with_tls = [each.settings for each in (before, after) if "MUFAKAT_PEER_TLS_CERT" in each.settings]
    return len(with_tls) == 1 and not parse_flag(with_tls[0].get("MUFAKAT_TLS_OPTIONAL", "").strip() or "false")
