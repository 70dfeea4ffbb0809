"""The library has these exceptions. Each line gives the cause, and how to react::

    MufakatError
    ├── LockTimeout        the lock was not free in time: continue without it, or wait longer
    ├── AlreadyDone        another holder has done the work for the lock's `period`: skip it
    ├── LockLost           the lock was lost inside the `with` block: stop, another owner may hold it
    ├── Deadlock           waiting would cause a deadlock: release your locks, then retry
    ├── Fenced             a newer holder of the lock has a higher fencing token: stop
    ├── VersionMismatch    the value has changed: read it again and decide again
    ├── JobFailed          the job is dead, cancelled, expired, purged or skipped: see `state` and `failure`
    ├── JobTimeout         the job or the batch has not ended in time: wait again, or cancel it
    ├── JobNotFound        the job or the batch is unknown or forgotten: check the id, or raise `keep`
    ├── ResultMissing      the job has no stored result: correct the worker, or free some space
    ├── OutcomeUnknown     the request may have run, or may still run: check before you repeat it
    ├── Unavailable        not executed, because no node could serve it in time: retry later
    ├── Overloaded         not executed, because of load or a limit: send less, or free some space
    └── Refused            not executed, because the request is invalid or not allowed: correct it

The class of an error shows whether the request may have been executed. But after any error, `send_many`, `put_many`,
`delete_many` and a `cancel` of over 1,000 messages may be partly done. The client also keeps retrying a `nack`, a
`give_back`, a `reject`, and an `ack` without follow-up messages; see `Message.ack`.
"""

import re
from collections.abc import Mapping
from typing import Any


class MufakatError(Exception):
    """The base class of this library's errors.

    Attributes:
        detail: a readable explanation, with advice.
        reason: the error code of the response, such as `deadlock`. It can be empty if no node sent one.
        facts: the other fields of the response.
    """

    def __init__(self, detail: str, *, reason: str = "", facts: Mapping[str, Any] | None = None) -> None:
        # The address of a node may have a password for a proxy.
        detail = re.sub(r"(https?://[^/:@\s]*):[^/\s]*@", r"\1:***@", detail)
        super().__init__(detail)
        self.detail = detail
        self.reason = reason
        self.facts: Mapping[str, Any] = facts or {}


class LockTimeout(MufakatError):
    """The lock was not free in time. `facts` names the holders."""


class AlreadyDone(MufakatError):
    """Another holder of the lock has already done the work for this `period`, a label such as today's date."""


class LockLost(MufakatError):
    """The lock was lost before the `with` block ended, and another owner may hold it now.

    The lock was not renewed in time, its release was forced, or the client was closed.
    """


class Deadlock(MufakatError):
    """Waiting would create a cycle of owners that wait for each other. Release your locks, then retry."""

    @property
    def cycle(self) -> list[dict[str, str]]:
        """Up to 16 steps of the cycle, each with `owner`, `waits_for_key` and `held_by`."""
        return list(self.facts.get("cycle", ()))


class Fenced(MufakatError):
    """The fencing token is lower than `highest_token`, the token of a newer holder."""

    @property
    def highest_token(self) -> int:
        """The highest token among the current holders of the lock."""
        return int(self.facts.get("highest_token", 0))


class VersionMismatch(MufakatError):
    """The version of the value differs from the expected version."""

    @property
    def version(self) -> int:
        """The current version, or 0 if the key is absent."""
        return int(self.facts.get("version", 0))


class JobFailed(MufakatError):
    """The job has ended without success, so it has no result."""

    @property
    def state(self) -> str:
        """`dead`, `cancelled`, `expired`, `purged` or `skipped`. A child batch is `failed` or `cancelled`."""
        return self.reason

    @property
    def failure(self) -> str | None:
        """The reason of the last failed attempt, or None."""
        reason: str | None = self.facts.get("failed", {}).get("reason")
        return reason


class JobTimeout(MufakatError):
    """The job or the batch has not ended within the `timeout`. It continues."""


class JobNotFound(MufakatError):
    """The job or the batch does not exist, or has ended and is no longer remembered."""


class ResultMissing(MufakatError):
    """The job is done, but its result was too large, did not fit or could not be encoded.

    `Batch.results` also raises it for an unfinished member. `reason` is then `unfinished`.
    """


class OutcomeUnknown(MufakatError):
    """The request was sent, but its outcome is unknown. It may still be executed later."""


class Unavailable(MufakatError):
    """The request was not executed, because no node with a leader could be reached before the timeout."""


class Overloaded(MufakatError):
    """The request was not executed, because the cluster is overloaded or a limit is reached (`reason` is `quota`)."""


class Refused(MufakatError):
    """The request was not executed, because it is invalid or not allowed. Correct the cause before you retry."""


_BY_REASON: dict[str, type[MufakatError]] = {
    "deadlock": Deadlock,
    "fenced": Fenced,
    "version_mismatch": VersionMismatch,
    "lease_lost": VersionMismatch,
    "overloaded": Overloaded,
    "quota": Overloaded,
    "too_slow": Overloaded,
}


def error_of(answer: Mapping[str, Any]) -> MufakatError:
    """Returns the exception for an error response."""
    reason = str(answer.get("reason", ""))
    detail = str(answer.get("detail", "")) or f"The request was rejected: {reason or 'no reason given'}."
    facts = {name: value for name, value in answer.items() if name not in ("ok", "reason", "detail")}
    return _BY_REASON.get(reason, Refused)(detail, reason=reason, facts=facts)
