"""Implements `config show` and `config set`. Both work whether the cluster is up or down."""

import json
from collections.abc import Sequence
from dataclasses import replace

from mufakat_server.services.launcher.errors import Conflict
from mufakat_server.services.launcher.home import Cluster, new_cluster
from mufakat_server.services.launcher.lifecycle import Surroundings
from mufakat_server.services.launcher.printing import echo, table
from mufakat_server.services.launcher.settings import (
    HIDDEN,
    ID_VARIABLE,
    SECRET_VARIABLE,
    assigned,
    changed,
    cluster_id,
    rows,
)

HEADINGS = ("SETTING", "VALUE", "FROM")


def show_settings(surroundings: Surroundings, *, as_json: bool) -> str:
    """Returns every setting with its value and source, as a table or as JSON."""
    home = surroundings.home
    cluster = home.cluster()
    secret = HIDDEN if home.kept_secret() else "-"
    ours = [
        (ID_VARIABLE, cluster.id if cluster else "-", "made once"),
        (SECRET_VARIABLE, secret, "made once, or given"),
        *rows(cluster or new_cluster()),
    ]
    if as_json:
        return json.dumps([dict(zip(("setting", "value", "from"), row, strict=True)) for row in ours], indent=2)
    return table(HEADINGS, ours)


def set_settings(surroundings: Surroundings, assignments: Sequence[str]) -> None:
    """Changes settings for all nodes. Each node applies them at its next start."""
    home = surroundings.home
    with home.exclusive():
        cluster = home.cluster() or home.begin()
        backend = surroundings.backend(cluster) if cluster.record else None
        runs = backend is not None and backend.is_running()
        given = assigned(assignments, surroundings.environ)
        id, secret = given.pop(ID_VARIABLE, None), given.pop(SECRET_VARIABLE, None)
        if runs and (id, secret) != (None, None):
            raise Conflict("Nodes with two ids or secrets do not talk to each other: `mufakat down` first.")
        # Check everything before writing anything.
        after = changed(cluster, given)
        if id is not None:
            after = replace(after, id=cluster_id(id))
        if secret is not None:
            home.keep_secret(secret)
        home.keep(after)
    names = ", ".join(each.partition("=")[0] for each in assignments)
    if not runs:
        echo(f"{names}: kept for the next `mufakat up`.")
    elif after.record and after.record.mode == "docker":
        echo(f"{names}: kept. Containers have it after `mufakat down` and `mufakat up`.")
    elif _are_strangers(cluster, after):
        echo(
            f"{names}: kept. Nodes that speak TLS and nodes that do not cannot work together: `mufakat down`, then "
            "`mufakat up`. To go over without a stop, set MUFAKAT_TLS_OPTIONAL=true for that time (docs/tls.md)."
        )
    else:
        echo(
            f"{names}: kept. A node has it from its next start on: `mufakat stop NODE`, `mufakat start NODE`, one "
            "after another, each once the one before is ready (`mufakat status`)."
        )


def _are_strangers(before: Cluster, after: Cluster) -> bool:
    """Returns True if the change turns peer TLS on or off, so that old and restarted nodes cannot connect."""
    ways = {"MUFAKAT_PEER_TLS_CERT" in each.settings for each in (before, after)}
    return len(ways) > 1 and "MUFAKAT_TLS_OPTIONAL" not in after.settings
