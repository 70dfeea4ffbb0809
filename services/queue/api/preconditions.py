"""The request fields and the response that bind a request to what its sender has read (`storage.preconditions`)."""

import re
from typing import Annotated, Literal

from msgspec import UNSET, Meta, UnsetType

from mufakat_server.common.api_error import bad_request
from mufakat_server.services.base.api.answers import NotDone

_MARK = re.compile(r"^([0-9]{1,18})\.([0-9]{1,18})\.([0-9]{1,18})$")
#: Null is invalid in both, so that a client's missing value does not drop the precondition.
AsOf = Annotated[
    Annotated[str, Meta(extra_json_schema={"pattern": _MARK.pattern})] | UnsetType,
    Meta(description="the `mark` of an earlier `queue.stats`; spares later messages"),
]

Version = Annotated[str, Meta(min_length=1, max_length=64)]


class Changed(NotDone, kw_only=True):
    """The state differs from what `as_of` or `if_version` names. Nothing was changed; read it again."""

    reason: Literal["changed"]


def parse_mark(text: str | UnsetType) -> tuple[int, ...]:
    """Returns the fields of a `Mark`, or nothing if the request has none. Raises ApiError 400 if it is invalid."""
    if text is UNSET:
        return ()
    if (found := _MARK.fullmatch(text)) is None:
        raise bad_request("The field `as_of` must be the `mark` of an earlier `queue.stats`.")
    return tuple(map(int, found.groups()))
