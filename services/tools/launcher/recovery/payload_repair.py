"""Lets a running node check its payload files and restore damaged payloads, and describes the result."""

import time
from collections.abc import Callable, Iterator
from shlex import quote
from typing import Any

from mufakat_cli.output import in_bytes

from ..errors import ClusterError
from ..inspection.waiting import COPY_STUCK_SECONDS_MAX, POLL_SECONDS, SLOW_POLL_SECONDS, STUCK_SECONDS_MAX
from ..printing import ProgressLine, echo

#: Sends a request to the node: a POST if there is a body, and otherwise a GET. Raises ClusterError.
Ask = Callable[[str, Any], dict[str, Any]]
#: The field `check` of `GET /admin/payload_check`.
Check = dict[str, Any]


def repair_payloads(ask: Ask, node_id: str) -> int:
    """Returns the number of restored payloads. Raises ClusterError if any payload is still damaged."""
    check = _wait(ask, node_id, ask("/admin/check_payloads", {})["check"])
    if check["restored"]:
        echo(f"{node_id} has restored {_payloads(check['restored'])} from the other nodes.")
    if check["problem"]:
        raise ClusterError(f"{node_id} has not checked all payloads: {check['problem']}.")
    if check["total_bytes"]:
        echo(f"{node_id} has checked {in_bytes(check['total_bytes'])} of payloads.")
    if check["damaged"]:
        raise ClusterError("\n".join(_describe_rest(node_id, check)))
    return int(check["restored"])


def _wait(ask: Ask, node_id: str, check: Check) -> Check:
    """Polls until the check ends. The check has no time limit while it makes progress."""
    began = answered = advanced = time.monotonic()
    with ProgressLine() as line:
        while check["running"]:
            done, total = check["checked_bytes"], check["total_bytes"]
            text = f"Checking the payloads: {in_bytes(done)} of {in_bytes(total)}, {check['restored']} restored"
            line.update(text, done / max(1, total))
            time.sleep(min(SLOW_POLL_SECONDS, max(POLL_SECONDS, (time.monotonic() - began) / 10)))
            try:
                latest = ask("/admin/payload_check", None)["check"]
            except ClusterError:
                # A node that reads its whole disk can miss a request.
                if time.monotonic() - answered > STUCK_SECONDS_MAX:
                    raise
                continue
            if latest is None:
                raise ClusterError(f"{node_id} restarted during the check of its payloads. Repeat the command.")
            answered = time.monotonic()
            if latest != check:
                check, advanced = latest, answered
            elif answered - advanced > COPY_STUCK_SECONDS_MAX:
                raise ClusterError(f"The check of the payloads makes no progress. See `mufakat logs {node_id}`.")
    return check


def _describe_rest(node_id: str, check: Check) -> Iterator[str]:
    lost, count = check["lost"], check["damaged"]
    still = f"{node_id} still has {_payloads(count)}"
    if not lost:
        yield f"{still}, although other nodes have copies. Check that its disk has space, and repeat the command."
        return
    if check["unreachable"]:
        away = ", ".join(check["unreachable"])
        yield f"{still}, and could not ask {away} for copies. Start or reconnect {away}, and repeat the command."
        return
    yield f"{still}. No node has supplied {len(lost)} of them." if len(lost) < count else f"{still} that no node has."
    if queued := [each for each in lost if each["queue"] is not None]:
        yield "Only a backup can still have these messages. To give them up, run:"
        dead: dict[str, list[str]] = {}
        for each in queued:
            if each["dead"]:
                dead.setdefault(each["queue"], []).append(each["msg_id"])
        # A dead letter cannot be cancelled.
        yield from (f"  mufakat queue redrive {quote(queue)} {' '.join(ids)}" for queue, ids in dead.items())
        yield f"  mufakat queue cancel {' '.join(each['msg_id'] for each in queued)}"
    if popped := [each["msg_id"] for each in lost if each["queue"] is None]:
        yield f"Popped already, and kept only until the idempotency key expires: {', '.join(popped)}."
    if len(lost) < count:
        yield "Then repeat the command for the other payloads."


def _payloads(count: int) -> str:
    return f"{count} damaged payload{'' if count == 1 else 's'}"
