"""Validates the arguments of public methods before a request is sent.

Each error names the argument and explains how to correct it.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from datetime import timedelta
from math import inf, isfinite
from numbers import Real
from urllib.parse import urlsplit

from .encoding import is_model

#: Maximum length of an idempotency key, in characters.
KEY_MAX = 128
#: Maximum number of unacknowledged messages per consumer that the cluster supports.
CONCURRENCY_MAX = 1_000_000


def text(value: object, name: str) -> str:
    if not isinstance(value, str):
        such = f', such as "{value}"' if isinstance(value, int) else ""
        raise TypeError(f"`{name}` is {value!r}, but must be a string{such}.")
    return value


def several[Each](values: Iterable[Each], name: str) -> Iterable[Each]:
    """Raises `TypeError` for a single string or bytes, because iterating would yield the characters or numbers."""
    if isinstance(values, str):
        raise TypeError(f'`{name}` is a single string, but must be a list: {name}=["{values:.40}"].')
    if isinstance(values, bytes | bytearray | memoryview):
        raise TypeError(f"`{name}` is a single value of bytes, but must be a list.")
    return values


def several_payloads[Each](payloads: Iterable[Each]) -> Iterable[Each]:
    """Like `several`, but also refuses a record, because iterating would yield its keys or fields."""
    is_named_tuple = isinstance(payloads, tuple) and hasattr(payloads, "_fields")
    if isinstance(payloads, Mapping) or is_named_tuple or is_model(type(payloads)):
        raise TypeError(
            f"`payloads` is a single {type(payloads).__name__}, but must be a list. Use `send` for one message."
        )
    return several(payloads, "payloads")


def seconds(value: object, name: str, *, above: bool = False, most: float = inf) -> float:
    """Validates a duration in seconds.

    Args:
        above: reject 0.
        most: the largest allowed value.

    Raises:
        TypeError: the value is not a number.
        ValueError: the value is out of range or not finite.
    """
    if isinstance(value, timedelta):
        raise TypeError(f"`{name}` is a timedelta, but must be a number of seconds: call its `total_seconds()`.")
    if not isinstance(value, (float, int, Real)) or isinstance(value, bool):
        raise TypeError(f"`{name}` is {value!r}, but must be a number of seconds, such as 30.")
    number = float(value)
    # JSON has no infinity, so an infinite duration cannot be sent to the cluster.
    if not isfinite(number) or number < 0 or (above and not number):
        raise ValueError(f"`{name}` is {number:g}; it must be a number of seconds{' above 0' * above}.")
    if number > most:
        raise ValueError(f"`{name}` is {number:g}; the cluster allows at most {most:g} seconds.")
    return number


def check_ttl(ttl: float, delay: float) -> None:
    """Raises `ValueError` if a message would expire before its delivery."""
    if ttl <= delay:
        raise ValueError(f"`ttl` is {ttl:g}, but must be longer than `delay`, which is {delay:g}.")


def key_of(value: str | None) -> str | None:
    """Validates an optional idempotency key.

    Raises:
        TypeError: the key is not a string.
        ValueError: the cluster would reject the key.
    """
    if value is not None and not (0 < len(text(value, "key")) <= KEY_MAX and value.isascii() and value.isprintable()):
        raise ValueError(
            f"`key` is {value!r}, but must have 1 to {KEY_MAX} printable ASCII characters. "
            "Escape it with `urllib.parse.quote`, or shorten it with `hashlib`."
        )
    return value


def token_of(value: str | None) -> str | None:
    """Validates an optional access token. Raises `ValueError` if an HTTP header cannot carry it."""
    if value is not None and not value.isprintable():
        raise ValueError("The token contains a non-printable character, perhaps a trailing newline.")
    return value


def concurrency_of(value: int) -> int:
    if not isinstance(value, int) or isinstance(value, bool):
        raise TypeError(f"`concurrency` is {value!r}, but must be an integer.")
    if not 1 <= value <= CONCURRENCY_MAX:
        raise ValueError(f"`concurrency` is {value}, but must be from 1 to {CONCURRENCY_MAX:,}.")
    return value


def check_limit(value: object, name: str) -> None:
    """Validates a concurrency, a rate or a burst. The cluster checks the largest values."""
    is_rate = name.endswith("per_second")
    if isinstance(value, bool) or not isinstance(value, int | float) or (isinstance(value, float) and not is_rate):
        kind = "a number, such as 100 / 60 for 100 per minute" if is_rate else "an integer"
        raise TypeError(f"`{name}` is {value!r}, but must be {kind}.")
    if not 0 <= value < inf:
        zero = "restores the default" if name.endswith("burst") else "means no limit"
        raise ValueError(f"`{name}` is {value}, but must be finite and not negative; 0 {zero}.")


def group_of(value: object, name: str = "group") -> str:
    if not (group := text(value, name)):
        raise ValueError(f"`{name}` is empty, but must be the name of a message group.")
    return group


def normal_address(address: str) -> str:
    """Normalizes `a:8000` or `http://a:8000/` to `http://a:8000`. Raises `ValueError` for an invalid address."""
    text = address.strip().rstrip("/")
    try:
        parts = urlsplit(text if "://" in text else f"http://{text}")
        # Reading `parts.port` raises `ValueError` if the port is invalid.
        is_address = parts.port != 0 and bool(parts.hostname) and parts.scheme in ("http", "https")
    except ValueError:
        is_address = False
    if not is_address or parts.path or parts.query or parts.fragment or re.search(r"[\s;]", text):
        raise ValueError(
            f"`{address}` is not a node address. Use the form http://localhost:8000, without a path, and separate "
            "several addresses with commas."
        )
    return parts.geturl()


def addresses_of(text: str | Sequence[str]) -> list[str]:
    """Parses node addresses from a list or a comma-separated string.

    Raises:
        TypeError: the argument is neither a string nor a list of strings.
        ValueError: no address is given, or an address is invalid.
    """
    parts = text.split(",") if isinstance(text, str) else [*text] if isinstance(text, Iterable) else [text]
    if not all(isinstance(each, str) for each in parts):
        raise TypeError(f"`addresses` is {text!r}, but must be a string like http://localhost:8000, or a list.")
    found = [normal_address(each) for each in parts if each.strip()]
    if not found:
        raise ValueError("Pass at least one node address, such as http://localhost:8000.")
    return found
