"""Fetches `/health`, `/readyz` and `/status` from a node. If the node is unreachable, the result is an error text.

A node of another cluster may listen on the same port, so the caller must check the cluster id.
"""

from msgspec import ValidationError, convert

from mufakat_cli.reports import NodeReport

from .access import NO_RESPONSE, PUBLIC, UNTRUSTED, Access, call

#: A node that does not respond within this time counts as unreachable.
PROBE_TIMEOUT_SECONDS = 2.0
#: The same for nodes that are known to be starting or ready. On an overloaded host, they need seconds to respond.
SLOW_PROBE_TIMEOUT_SECONDS = 20.0


def ask_health(host: str, port: int, timeout_seconds: float = PROBE_TIMEOUT_SECONDS) -> tuple[str, str | None] | str:
    """Returns the node id and cluster id from `/health`, or an error text. Needs neither a token nor TLS."""
    status, answer = call((host, port), "/health", timeout_seconds=timeout_seconds)
    if status == NO_RESPONSE:
        return "does not answer"
    if status != 200 or not answer:
        return f"returns {status} for /health: it is another program, or another version of mufakat"
    return str(answer.get("id", "")), answer.get("cluster") or None


def is_ready(host: str, port: int) -> bool:
    """Returns True if `/readyz` succeeds. Needs neither a token nor TLS."""
    return call((host, port), "/readyz", timeout_seconds=PROBE_TIMEOUT_SECONDS)[0] == 200


def of_cluster(id: str | None) -> str:
    return f"the cluster {id}" if id else "a cluster without an id"


def ask_status(
    host: str, port: int, access: Access = PUBLIC, timeout_seconds: float = PROBE_TIMEOUT_SECONDS
) -> NodeReport | str:
    """Returns the node's `/status`, or an error text."""
    status, answer = call((host, port), "/status", access=access, timeout_seconds=timeout_seconds)
    if status == NO_RESPONSE:
        return "does not answer"
    if status == UNTRUSTED:
        return "has a certificate that is not trusted here: set MUFAKAT_TLS_CA to its CA file"
    if status in (401, 403) and not access.token:
        return "needs an admin token: set MUFAKAT_TOKEN"
    if status in (401, 403):
        return "rejects the admin token of this cluster"
    if status != 200 or "groups" not in answer:
        return f"returns {status} for /status: it is another program, or another version of mufakat"
    try:
        return convert(answer, NodeReport)
    except ValidationError:
        return "sends an unreadable /status response: it runs another version of mufakat"
