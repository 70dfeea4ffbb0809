"""Maps the `reason` of each error response to its HTTP status and a message for the client.

A reason that is not in `REFUSALS`, such as `locked` or `empty`, is a normal outcome and has status 200. A Raft
error that means "not applied" usually becomes 503 or 429, and the client may retry. If a command may or may not have
been applied, the status is 504, never one that claims failure. *Facts* are the extra fields of an error response.
"""

from dataclasses import dataclass
from functools import cache
from typing import Annotated, Any, Literal

from msgspec import UNSET, Meta, Struct, UnsetType, defstruct

from mufakat_server.common.api_error import ApiError
from mufakat_server.raft import errors


class CycleStep(Struct):
    """One step of a deadlock cycle: `owner` waits for a lock, and `held_by` holds that lock or waits ahead of it."""

    owner: str
    waits_for_key: str
    held_by: str


class Cycle(Struct):
    cycle: list[CycleStep]
    #: The number of steps in the whole cycle. Absent in a response that the oldest release has stored.
    cycle_length: int | UnsetType = UNSET


class Limited(Struct):
    limit: str | UnsetType = UNSET
    limit_value: int | UnsetType = UNSET


class RelayFailure(Struct):
    untrusted_certificate: bool | UnsetType = UNSET


class OutOfBounds(Struct):
    prefixes: list[str] | UnsetType = UNSET


class Fenced(Struct):
    highest_token: int
    valid: bool


class OtherVersion(Struct):
    key: str
    version: int


class OtherValue(Struct):
    key: str
    value: int


class NotReady(Struct):
    reasons: dict[str, str] | UnsetType = UNSET


class LostPayload(Struct):
    damaged_payload: bool | UnsetType = UNSET


class Membership(Struct):
    group: str | UnsetType = UNSET
    done: list[str] | UnsetType = UNSET


class Elsewhere(Struct):
    """Says where to send an operation that this node does not serve."""

    operation: str | UnsetType = UNSET
    group: str | UnsetType = UNSET
    groups: list[str] | UnsetType = UNSET
    addresses: list[str] | UnsetType = UNSET


@dataclass(frozen=True, slots=True)
class ErrorSpec:
    """Describes one kind of error response."""

    status: int
    #: The default message for the client.
    detail: str
    #: The text for the API docs: when the error occurs, and what to do.
    when: str
    #: The value of the `Retry-After` header. Set only if waiting can be enough to fix the error.
    retry_after_s: int | None = None
    #: A struct with the additional fields that the response may have.
    facts: type[Struct] | None = None


REFUSALS: dict[str, ErrorSpec] = {
    "bad_request": ErrorSpec(
        400, "The request is invalid. Correct it and send it again.",
        "The body is not JSON, or a field is invalid, missing or unknown. `detail` names the field.",
    ),
    "unauthenticated": ErrorSpec(
        401, "Send the header `Authorization: Bearer <token>` with a token of this cluster.",
        "The access token is missing or unknown.",
    ),
    "forbidden": ErrorSpec(
        403, "The request is not allowed with this token or from this origin.",
        "The token's role does not allow the operation, a name is outside the token's `prefixes`, the host name "
        "or origin is not allowed, or partitions are disabled.",
        facts=OutOfBounds,
    ),
    "no_such_route": ErrorSpec(
        404, "This route does not exist. Check the path.",
        "`detail` names the most similar route. If other nodes serve the route, `addresses` lists them.",
        facts=Elsewhere,
    ),
    "method_not_allowed": ErrorSpec(
        405, "This route does not accept this HTTP method. Use a method from the `Allow` header.",
        "Wrong HTTP method. The `Allow` header lists the right ones.",
    ),
    "too_slow": ErrorSpec(
        408, "The body arrived too slowly, so the request was not executed. Retry on a faster connection.",
        "The body arrived too slowly. Not executed.",
    ),
    "deadlock": ErrorSpec(
        409, "Waiting for this lock would cause a deadlock. Release your locks in `cycle`, then try again.",
        "Waiting would cause a deadlock. `cycle` shows up to 16 of its steps.", facts=Cycle,
    ),
    "fenced": ErrorSpec(
        409, "The lock has a newer holder with a higher token. Acquire the lock again before you continue.",
        "The lock has a newer holder, with the token `highest_token`.", facts=Fenced,
    ),
    "version_mismatch": ErrorSpec(
        409, "The value does not have the expected version. Read it again before you retry.",
        "The value does not have the expected version. `version` is the current one.", facts=OtherVersion,
    ),
    "lease_lost": ErrorSpec(
        409, "The fill lease has ended: it expired, or the key was written, deleted or invalidated, directly or "
        "by a tag. Your value may be stale. Read the key again.",
        "The fill lease has ended. `version` is the key's current version, or 0 if it is absent.", facts=OtherVersion,
    ),
    "not_an_integer": ErrorSpec(
        409, "The value is not a 64-bit integer. Store an integer before you increment it.",
        "The value is not a 64-bit integer.", facts=OtherVersion,
    ),
    "out_of_range": ErrorSpec(
        409, "The result would overflow a 64-bit integer. Use a smaller increment, or store another value.",
        "The result would overflow a 64-bit integer.", facts=OtherValue,
    ),
    "no_such_batch": ErrorSpec(
        409, "This batch does not exist. Open it with `/queue/batch/open`.",
        "The batch was never opened, or has ended over a day ago.",
    ),
    "batch_closed": ErrorSpec(
        409, "The batch is closed. Give the `msg_id` and `receipt` of one of its running members in `added_by`.",
        "The batch is closed, and the request does not come from one of its running members.",
    ),
    "batch_cancelled": ErrorSpec(
        409, "The batch was cancelled, and accepts no new member. Open another batch.",
        "The batch or one of its parents was cancelled.",
    ),
    "membership_refused": ErrorSpec(
        409, "This membership change is not possible. `GET /admin/members` lists the current members.",
        "The membership change is not possible. `detail` gives the reason.", facts=Membership,
    ),
    "restore_refused": ErrorSpec(
        409, "This node cannot restore the backup. Use `mufakat restore` with nodes that have no data.",
        "The node cannot restore the backup, for example because it has data. `detail` gives the reason.",
    ),
    "transfer_failed": ErrorSpec(
        409, "The leadership did not move to the requested node. `GET /health` shows the leader.",
        "The leadership did not move to the requested node. `detail` gives the reason.",
    ),
    "too_large": ErrorSpec(413, "The request is too large. Send less data per request.", "The request is too large."),
    "unsupported_media_type": ErrorSpec(
        415, "The body must be JSON. Send the header `Content-Type: application/json`.",
        "Send `Content-Type: application/json`.",
    ),
    "idempotency_key_reused": ErrorSpec(
        422, "This Idempotency-Key was already used for a different request. Use a new key for each new request.",
        "The `Idempotency-Key` was already used for a different request.",
    ),
    "overloaded": ErrorSpec(
        429, "Too many requests are waiting, so this request was not executed. Retry after a short pause.",
        "Too many requests are waiting. Not executed: retry after `Retry-After`.", 1, Limited,
    ),
    "quota": ErrorSpec(
        429, "A limit was reached, so the request was not executed. Remove some data, or raise the limit.",
        "A limit was reached. Not executed.", 1, Limited,
    ),
    "cancelled": ErrorSpec(
        499, "The request was cancelled with `$cancel`. A wait ends, but a write in progress may still take effect.",
        "The client cancelled a request on the stream. A write may still take effect.",
    ),
    "internal": ErrorSpec(
        500, "This node had an internal error. See its log for details.",
        "An internal error. The node's log has the details.",
    ),
    "no_leader": ErrorSpec(
        503, "No leader is elected at the moment, so the request was not executed. Retry it. If this lasts, check "
        "that a majority of the nodes is running.",
        "The group has no leader at the moment, or this node's link to it is blocked. Not executed: retry.", 1,
    ),
    "no_quorum": ErrorSpec(
        503, "A majority of the nodes is unreachable, so the request was not executed. Retry it.",
        "A majority of the nodes is unreachable. Not executed: retry.", 1,
    ),
    "storage_failed": ErrorSpec(
        503, "This node's disk has failed or is full, so the request was not executed. Retry on another node.",
        "This node's disk has failed or is full, or no node has a message's payload (`damaged_payload`). Not "
        "executed: use another node.", 1, LostPayload,
    ),
    "stopping": ErrorSpec(
        503, "This node is shutting down, so the request was not executed. Retry on another node.",
        "This node is shutting down. Not executed: use another node.", 1,
    ),
    "unreachable": ErrorSpec(
        503, "This node cannot reach the requested node, so the request was not executed. Use another node.",
        "This node cannot reach the target of `/stream?node=` or `/relay/`. A stream adds `untrusted_certificate` if "
        "that is the cause. Not executed.", 1, RelayFailure,
    ),
    "not_ready": ErrorSpec(
        503, "This node cannot serve all its groups yet. Use another node, or retry later.",
        "This node cannot serve all its groups yet. From a write: some nodes are too old for this "
        "feature, so upgrade them first. Not executed.", 1, NotReady,
    ),
    "outcome_unknown": ErrorSpec(
        504, "The request may or may not have been executed. Retry with the same Idempotency-Key to find out.",
        "The request may or may not have been executed. Retry with the same `Idempotency-Key`.",
    ),
}  # fmt: skip

#: Errors that any operation can return, either before it runs or because of an internal fault.
ALWAYS = (
    "bad_request", "unauthenticated", "forbidden", "too_slow", "too_large", "unsupported_media_type", "overloaded",
    "internal",
)  # fmt: skip
#: Additional errors of a linearizable read.
READ = ("no_leader", "no_quorum", "storage_failed", "stopping", "outcome_unknown")
#: Additional errors of a replicated command. It is `not_ready` until all nodes run a release that supports it.
WRITE = (*READ, "idempotency_key_reused", "quota", "not_ready")

_REPLAYED = Annotated[bool, Meta(description="True if this repeats a stored rejection.")] | UnsetType

#: For these errors, clients receive the exception's own message, because it is more specific than the default.
_WITH_OWN_MESSAGE = (errors.NotKnownToAll, errors.StillLoading, errors.DiskStuck, errors.LinkBlocked)
_REASON_BY_RAFT_ERROR: dict[type[errors.RaftError], str] = {
    errors.NoLeader: "no_leader",
    errors.LinkBlocked: "no_leader",
    errors.NoQuorum: "no_quorum",
    errors.Overloaded: "overloaded",
    errors.StorageFailed: "storage_failed",
    errors.NotKnownToAll: "not_ready",
    errors.TooLarge: "too_large",
    errors.Stopping: "stopping",
    errors.MembershipRefused: "membership_refused",
    errors.TransferFailed: "transfer_failed",
    errors.OutcomeUnknown: "outcome_unknown",
}


@cache
def refusal_as(reason: str) -> type[Struct]:
    """Returns a struct that describes the error response for `reason`, for the OpenAPI document."""
    refusal = REFUSALS[reason]
    fields = (
        ("ok", bool, False),
        ("reason", Literal.__getitem__(reason)),
        ("detail", Annotated[str, Meta(description="What went wrong, and what to do.")]),
        ("replayed", _REPLAYED, UNSET),
    )
    return defstruct(
        f"{reason.title().replace('_', '')}Refusal",
        fields,
        bases=None if refusal.facts is None else (refusal.facts,),
        namespace={"__doc__": refusal.when},
        module=__name__,
        kw_only=True,
    )


def refused(reason: str, detail: str | None = None, **facts: Any) -> ApiError:
    """Returns the `ApiError` for a reason in `REFUSALS`. `facts` become additional fields of the response."""
    refusal = REFUSALS[reason]
    headers = None if refusal.retry_after_s is None else {"Retry-After": str(refusal.retry_after_s)}
    return ApiError(refusal.status, reason, detail or refusal.detail, facts=facts, headers=headers)


def from_raft(error: Exception) -> ApiError | None:
    """Converts a `RaftError` to an `ApiError`. Returns None for any other exception."""
    for kind in type(error).__mro__:
        reason = _REASON_BY_RAFT_ERROR.get(kind)
        if reason is not None:
            return refused(reason, sentence_of(error) if isinstance(error, _WITH_OWN_MESSAGE) else None)
    # Any other Raft error does not guarantee that the command was not applied, so report an unknown outcome.
    return refused("outcome_unknown") if isinstance(error, errors.RaftError) else None


def sentence_of(error: Exception) -> str:
    """Returns the message of an exception as a sentence, with a capital letter and a full stop."""
    text = str(error)
    return f"{text[:1].upper()}{text[1:]}."
