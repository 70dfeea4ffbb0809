"""Checks and saves the steps by which `config set` changes the secret of a running cluster.

    step      MUFAKAT_CLUSTER_SECRET   MUFAKAT_CLUSTER_SECRET_ACCEPTED
    accept    old                      new
    swap      new                      old
    drop      new

A restart must follow each step, because two nodes can connect only if they are at most one step apart.
"""

from collections.abc import Iterator

from .backends.backend import Backend
from .errors import ClusterError, Conflict
from .home import Cluster, Home
from .settings import ACCEPTED_VARIABLE, changed


def save_step(home: Home, backend: Backend, after: Cluster, secret: str | None) -> None:
    """Saves the settings of `after`, and `secret` unless it is None. A replaced secret becomes the accepted one.

    Raises:
        Conflict: a restarted node could not connect to the running nodes.
    """
    current, accepted = home.stored_secret(), backend.cluster.settings.get(ACCEPTED_VARIABLE)
    if not current:
        raise Conflict(f"The current secret is missing from {home.root}. Restore it, or run `mufakat down` first.")
    if secret not in (None, current):
        if secret != accepted:
            raise Conflict(
                f"The running nodes do not accept this secret. First set it as {ACCEPTED_VARIABLE} and run "
                "`mufakat restart` (docs/operate/security.md), or run `mufakat down`."
            )
        after = changed(after, {ACCEPTED_VARIABLE: current})
    if accepted and (behind := " ".join(_running_longer(backend, home.secret_age_seconds()))):
        raise Conflict(f"Some nodes still have the previous secrets: first run `mufakat restart {behind}`.")
    # In this order, an interruption cannot lose the secret that the nodes present.
    home.keep(after)
    # Save an unchanged secret too, because its age tells the time of the last step.
    home.save_secret(secret or current)


def _running_longer(backend: Backend, seconds: float) -> Iterator[str]:
    """Yields the ids of the nodes that may have a longer uptime."""
    for node in backend.topology.nodes:
        client = backend.client(node)
        try:
            is_older = client.ask("/status")["uptime_s"] > seconds
        except ClusterError:
            # A node that responds has older tokens or TLS settings. `restart` begins with those that do not respond.
            is_older = client.probe("/health")[0] == 200
        if is_older:
            yield node.id
