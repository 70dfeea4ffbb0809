"""Recognizes the responses of a cluster that still has nodes of 0.5.0, and does not support a new field."""

from ..errors import MufakatError

#: The response of a newer node whose group still has older members.
NOT_UPGRADED = "Some nodes of the group do not support this request yet; upgrade all of them first."


def is_unknown(field: str, error: MufakatError) -> bool:
    """Returns True if the error is an older node's response to this new field of a body."""
    return error.detail.startswith(f"There is no field `{field}`")
