"""What each `reason` of a refusal means to a client: its HTTP status and a sentence that says what to do.

The rule of the file: a reason that is not in `REFUSALS` is the outcome of an operation, such as `locked` or `empty`,
and travels with 200. What Raft raises keeps its meaning: not done is 503 or 429 and may be sent again; an unknown
outcome is 504, and is never called a failure. Facts are further fields of the answer: each refusal has some of those
that its row names.
"""

from dataclasses import dataclass
from functools import cache
from typing import Annotated, Any, Literal

from msgspec import UNSET, Meta, Struct, UnsetType, defstruct

from mufakat_server.common.api_error import ApiError
from mufakat_server.raft import errors


class CycleStep(Struct):
    """An owner of a cycle, and whom it waits for."""

    owner: str
    waits_for_key: str
    held_by: str


class Cycle(Struct):
    cycle: list[CycleStep]
    #: Not told by the rules of version 0 of the log.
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
    """Where an operation is carried out that this node does not have."""

    operation: str | UnsetType = UNSET
    group: str | UnsetType = UNSET
    groups: list[str] | UnsetType = UNSET
    addresses: list[str] | UnsetType = UNSET


@dataclass(frozen=True, slots=True)
class Refusal:
    """One row of the table."""

    status: int
    #: What the client is told, where there is nothing better to say.
    detail: str
    #: When it is given, and what to do, for the docs.
    when: str
    #: Seconds for the `Retry-After` header; None where waiting alone does not help.
    retry_after_s: int | None = None
    #: What else the answer may hold.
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

#: What any operation may be refused with, before it is carried out or because of a fault.
ALWAYS = (
    "bad_request", "unauthenticated", "forbidden", "too_slow", "too_large", "unsupported_media_type", "overloaded",
    "internal",
)  # fmt: skip
#: What a linearizable read may be refused with besides.
READ = ("no_leader", "no_quorum", "storage_failed", "stopping", "outcome_unknown")
#: What a replicated command may be refused with besides.
WRITE = (*READ, "idempotency_key_reused", "quota")
#: What a replicated command may be refused with besides that came later (`SINCE`, `FIELDS_SINCE`).
LATER = ("not_ready",)

_REPLAYED = Annotated[bool, Meta(description="True: the same `Idempotency-Key` was refused before.")] | UnsetType

#: Their text says more than the row.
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
    """The answer of a refusal for this reason, as a struct: for descriptions."""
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
    """The error for a reason of the table; `facts` become further fields of the answer."""
    refusal = REFUSALS[reason]
    headers = None if refusal.retry_after_s is None else {"Retry-After": str(refusal.retry_after_s)}
    return ApiError(refusal.status, reason, detail or refusal.detail, facts=facts, headers=headers)


def from_raft(error: Exception) -> ApiError | None:
    """What a client is told where Raft raised `error`; None where it is not Raft's."""
    for kind in type(error).__mro__:
        reason = _REASON_BY_RAFT_ERROR.get(kind)
        if reason is not None:
            return refused(reason, sentence_of(error) if isinstance(error, _TELLING) else None)
    # A kind of error without a row promises nothing, so neither may the answer.
    return refused("outcome_unknown") if isinstance(error, errors.RaftError) else None


def sentence_of(error: Exception) -> str:
    """The text of an error of ours, which begins small and has no end, as a sentence."""
    text = str(error)
    return f"{text[:1].upper()}{text[1:]}."
