"""Tells why a call of a cached function runs uncached, and which `key` or `ignore` would cache it."""

import logging
import re
from collections.abc import Sequence
from functools import lru_cache

from .variables import DECORATORS, Variables

logger: logging.Logger = logging.getLogger("mufakat")


class Uncached(Exception):
    """A call cannot use the cache. The message is the reason."""


def warning_of(variables: Variables, error: Exception) -> str:
    why = (
        str(error)
        if isinstance(error, Uncached)
        else f"its key or a tag cannot be built. {type(error).__name__}: {error}"
    )
    return f"A call of {variables.function_name} is not cached: {why}"


def advice_on(variables: Variables, names: Sequence[str]) -> str:
    """Returns the arguments of `cached` with which the named values would not prevent caching."""
    advice = []
    if paths := [each for each in names if each not in (DECORATORS, "__wrapped__")]:
        key = variables.key or ":".join((variables.shown_name, *(f"{{{each}}}" for each in variables.paths)))
        for path in paths:
            parts = re.split(re.escape("{" + path) + r"(?:[!:][^}]*)?}", key)
            key = f"{{{path}.id}}".join(parts if len(parts) > 1 else (key + ":", ""))
        advice.append(f"If attributes tell it from all other objects, name them, as in key={key!r}.")
    if ignored := [each for each in names if variables.key is None or each not in variables.paths]:
        advice.append(f"If the result does not depend on it, pass ignore={[*variables.ignore, *ignored]!r}.")
    if DECORATORS in names:
        advice.append("If another decorator changes the arguments or the result, put `cached` below it.")
    return " ".join(advice)


@lru_cache(1_000)
def warn(message: str) -> None:
    """Logs each message once, even if the function is defined again for each request."""
    logger.warning("%s", message)
