"""Refuses the attributes that promise a protection which the cluster lacks: encryption, and a policy that denies.

Only tokens control access, and messages are stored unencrypted. A policy that only allows is accepted, because it
promises no protection, and tools set one for each subscription to a topic.
"""

from collections.abc import Mapping
from typing import Any

from .redrive import policy_of

_NO_ENCRYPTION = "Mufakat does not encrypt messages. Remove this attribute, and encrypt the disks instead."
_NO_DENIAL = (
    "Mufakat does not enforce policies, so each statement must have the Effect Allow. Remove the other statements, "
    "and restrict access with the roles and prefixes of tokens instead."
)


def refusal_of(attribute: str, text: str) -> str | None:
    """Returns the reason why a queue cannot have this value, or None if it can."""
    if (attribute == "KmsMasterKeyId" and text) or (attribute == "SqsManagedSseEnabled" and text == "true"):
        return _NO_ENCRYPTION
    if attribute == "Policy" and not all(map(_allows, statements_of(policy_of(text) or {}))):
        return _NO_DENIAL
    return None


def statements_of(policy: Mapping[str, Any]) -> list[Any]:
    """Returns the statements of a policy, which may have a single one without a list."""
    statements = policy.get("Statement", [])
    return statements if isinstance(statements, list) else [statements]


def _allows(statement: Any) -> bool:
    return isinstance(statement, dict) and statement.get("Effect") == "Allow"
