"""Maps the `reason` of each error response to its HTTP status and a message for the client.

A reason that is not in `REFUSALS`, such as `locked` or `empty`, is a normal outcome and has status 200. A Raft
error that means "not applied" becomes 503 or 429, and the client may retry. An unknown outcome becomes 504 and is
never reported as a failure. "Facts" are the additional fields of an error response; each row declares the possible
ones.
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
    #: Absent in log version 0.
    cycle_length: int | UnsetType = UNSET


class Limited(Struct):
    limit: str | UnsetType = UNSET
    limit_value: int | UnsetType = UNSET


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


class Membership(Struct):
    group: str | UnsetType = UNSET
    done: list[str] | UnsetType = UNSET


class Elsewhere(Struct):
    """Names the group and the addresses that serve an operation that this node does not serve."""

    operation: str | UnsetType = UNSET
    group: str | UnsetType = UNSET
    groups: list[str] | UnsetType = UNSET
    addresses: list[str] | UnsetType = UNSET


@dataclass(frozen=True, slots=True)
class Refusal:
    """Describes one kind of error response."""

    status: int
    #: The default message for the client.
    detail: str
    #: The text for the API docs: when the error occurs, and what to do.
    when: str
    #: The value of the `Retry-After` header. None if waiting alone does not help.
    retry_after_s: int | None = None
    #: A struct with the additional fields that the response may have.
    facts: type[Struct] | None = None


REFUSALS: dict[str, Refusal] = {
    "bad_request": Refusal(
        400, "The request cannot be understood; correct it and send it again.",
        "Not JSON, or a wrong, missing or unknown field, which `detail` names.",
    ),
    "unauthenticated": Refusal(
        401, "Send the header `Authorization: Bearer <token>` with a token of this cluster.",
        "No token, or an unknown one.",
    ),
    "forbidden": Refusal(
        403, "This is not allowed with the token or from the place that it came from.",
        "The token's role may not do this, or the host name or the web page is not allowed.",
    ),
    "no_such_route": Refusal(
        404, "There is no such route; check the path.",
        "`detail` names the nearest route. `addresses`: nodes that have the group.",
        facts=Elsewhere,
    ),
    "method_not_allowed": Refusal(
        405, "The route is asked with another method; the `Allow` header names it.", "`Allow` names the method.",
    ),
    "too_slow": Refusal(
        408, "The body came too slowly; not done, send it again over a better line.",
        "The body came too slowly. Not done.",
    ),
    "deadlock": Refusal(
        409, "Waiting would close a cycle of waiting owners; release what you hold of it, then try again.",
        "Waiting would close a cycle; `cycle` shows up to 16 of its steps.", facts=Cycle,
    ),
    "fenced": Refusal(
        409, "A newer holder has a higher token; acquire the lock again before going on.",
        "A newer holder has the token `highest_token`.", facts=Fenced,
    ),
    "version_mismatch": Refusal(
        409, "The value has another version by now; read it again and decide anew.",
        "The value has another version by now: `version`.", facts=OtherVersion,
    ),
    "lease_lost": Refusal(
        409,
        "The lease has ended: its time ran out, or the key or a tag of it was written, removed or invalidated "
        "meanwhile. What you have may be out of date; read the key again.",
        "The lease to fill the key has ended; `version` is the present one, 0 if absent.",
        facts=OtherVersion,
    ),
    "not_an_integer": Refusal(
        409, "The value is no whole number of 64 bits; put one before you count with it.",
        "The value is no whole number.", facts=OtherVersion,
    ),
    "out_of_range": Refusal(
        409, "The sum would leave the range of 64-bit numbers; count by less or put another value.",
        "The sum would have over 64 bits.", facts=OtherValue,
    ),
    "membership_refused": Refusal(
        409, "The members cannot be changed so; `GET /admin/members` shows who they are.",
        "The members cannot be changed so; `detail` says why.", facts=Membership,
    ),
    "session_expired": Refusal(
        409, "The session has ended and its locks are released; open a new one.", "The session has ended.",
    ),
    "too_large": Refusal(413, "The request is too large; send less at a time.", "Send less."),
    "unsupported_media_type": Refusal(
        415, "The body must be JSON; send `Content-Type: application/json`.",
        "Send `Content-Type: application/json`.",
    ),
    "idempotency_key_reused": Refusal(
        422, "This Idempotency-Key came with another request before; use a new key for a new request.",
        "The key came with another request before.",
    ),
    "overloaded": Refusal(
        429, "Too many requests are waiting; not done, send it again a little later.",
        "Too much is waiting. Not done: send it again after `Retry-After`.", 1, Limited,
    ),
    "quota": Refusal(
        429, "A limit of this queue or store is reached; take something out of it first.",
        "A limit is reached. Not done.", 1, Limited,
    ),
    "cancelled": Refusal(
        499, "This request was withdrawn with `$cancel`: a wait is taken back; a change that was under way goes on.",
        "Over the stream: the client withdrew the request. A change may be done all the same.",
    ),
    "internal": Refusal(
        500, "This node met an error of its own; its log has the details.",
        "A fault in the node; its log has the details.",
    ),
    "no_leader": Refusal(
        503, "No leader is elected at the moment; not done, send it again.",
        "Nobody leads at the moment. Not done: send it again.", 1,
    ),
    "no_quorum": Refusal(
        503, "The leader cannot reach a majority of the nodes; not done, send it again.",
        "A majority cannot be reached. Not done: send it again.", 1,
    ),
    "storage_failed": Refusal(
        503, "The disk of this node failed or is full; not done, send it again or to another node.",
        "This node's disk failed or is full. Not done: ask another node.", 1,
    ),
    "stopping": Refusal(
        503, "This node is shutting down; not done, send it again or to another node.",
        "This node is shutting down. Not done: ask another node.", 1,
    ),
    "unreachable": Refusal(
        503, "The other node cannot be reached from here; not done, ask another one.",
        "`/stream?node=`: this node cannot reach that one. Not done.", 1,
    ),
    "not_ready": Refusal(
        503, "This node cannot serve all its groups yet; use another node or wait.",
        "`/readyz`: this node cannot serve all its groups yet. A change: some nodes are too old for it; upgrade them "
        "first. Not done.", 1, NotReady,
    ),
    "outcome_unknown": Refusal(
        504, "It may or may not have been done: send it again with the same Idempotency-Key to find out.",
        "It may or may not have been done. Send it again with the same `Idempotency-Key`.",
    ),
}  # fmt: skip

#: Errors that any operation can return, either before it runs or because of an internal fault.
ALWAYS = (
    "bad_request", "unauthenticated", "forbidden", "too_slow", "too_large", "unsupported_media_type", "overloaded",
    "internal",
)  # fmt: skip
#: Additional errors of a linearizable read.
READ = ("no_leader", "no_quorum", "storage_failed", "stopping", "outcome_unknown")
#: Additional errors of a replicated command.
WRITE = (*READ, "idempotency_key_reused", "quota")
#: Additional errors of a command that needs a newer log version (`SINCE`, `FIELDS_SINCE`).
LATER = ("not_ready",)

_REPLAYED = Annotated[bool, Meta(description="True: the same `Idempotency-Key` was refused before.")] | UnsetType

#: The messages of these errors are more specific than the default messages, so clients receive them instead.
_TELLING = (errors.NotKnownToAll, errors.StillLoading)
_REASON_BY_RAFT_ERROR: dict[type[errors.RaftError], str] = {
    errors.NoLeader: "no_leader",
    errors.NoQuorum: "no_quorum",
    errors.Overloaded: "overloaded",
    errors.StorageFailed: "storage_failed",
    errors.NotKnownToAll: "not_ready",
    errors.TooLarge: "too_large",
    errors.Stopping: "stopping",
    errors.MembershipRefused: "membership_refused",
    errors.OutcomeUnknown: "outcome_unknown",
}


@cache
def refusal_as(reason: str) -> type[Struct]:
    """Returns a struct that describes the error response for `reason`, for the OpenAPI document."""
    refusal = REFUSALS[reason]
    fields = (
        ("ok", bool, False),
        ("reason", Literal.__getitem__(reason)),
        ("detail", Annotated[str, Meta(description="What to do, in one sentence.")]),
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
            return refused(reason, sentence_of(error) if isinstance(error, _TELLING) else None)
    # An unlisted Raft error gives no guarantee, so report an unknown outcome.
    return refused("outcome_unknown") if isinstance(error, errors.RaftError) else None


def sentence_of(error: Exception) -> str:
    """Returns the message of an exception as a sentence, with a capital letter and a full stop."""
    text = str(error)
    return f"{text[:1].upper()}{text[1:]}."
