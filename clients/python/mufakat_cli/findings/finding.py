"""Defines the result of a check."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Finding:
    """One problem.

    Attributes:
        what: a sentence that describes the problem.
        advice: how to fix it; empty if `what` already includes advice.
        names: the queue names in both texts.
    """

    what: str
    advice: str = ""
    names: tuple[str, ...] = ()
