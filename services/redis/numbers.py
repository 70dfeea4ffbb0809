"""Numbers and options as Redis reads them."""

from decimal import Decimal, InvalidOperation

from mufakat_server.services.redis.errors import not_an_integer, syntax_error
from mufakat_server.services.redis.replies import RedisError
from mufakat_server.services.redis.values import whole_number

#: A number with more digits before the point, or behind it, is none that Redis counts with.
_DIGITS_MAX = 300
#: Digits behind the point that a sum keeps.
_SUM_DIGITS = Decimal(1).scaleb(-17)


def integer(text: bytes) -> int:
    """Raises: RedisError: it is no whole number of 64 bits."""
    number = whole_number(text)
    if number is None:
        raise not_an_integer()
    return number


def decimal(text: bytes) -> Decimal:
    """Raises: RedisError: it is no number."""
    try:
        number = Decimal(text.decode("ascii"))
    except (UnicodeDecodeError, InvalidOperation):
        number = Decimal("nan")
    if number.is_nan() or b"_" in text or text != text.strip():
        raise RedisError("ERR value is not a valid float")
    return number


def sum_text(number: Decimal, by: Decimal) -> bytes:
    """The sum, as Redis writes it. Raises: RedisError: it is none."""
    if not (number.is_finite() and by.is_finite()):
        raise RedisError("ERR increment would produce NaN or Infinity")
    if any(each and abs(each.adjusted()) > _DIGITS_MAX for each in (number, by)):
        raise RedisError("ERR value is not a valid float")
    total = number + by
    if total.as_tuple().exponent < _SUM_DIGITS.as_tuple().exponent:  # type: ignore[operator]  # it is finite
        total = total.quantize(_SUM_DIGITS)
    text = format(total, "f")
    if "." in text:
        text = text.rstrip("0").rstrip(".")
    return b"0" if text in ("-0", "") else text.encode()


def options(words: list[bytes], *, flags: str = "", valued: str = "") -> dict[str, bytes]:
    """Options behind the arguments of a command, by name; the last value of one that comes twice.

    Raises:
        RedisError: one is unknown, or lacks its value.
    """
    found: dict[str, bytes] = {}
    rest = iter(words)
    for word in rest:
        name = word.upper().decode("latin-1")
        value = b"" if name in flags.split() else next(rest, None) if name in valued.split() else None
        if value is None:
            raise syntax_error()
        found[name] = value
    return found


def one_of(found: dict[str, bytes], *names: str) -> str:
    """That one of these options which was given, or an empty text. Raises: RedisError: more than one was."""
    given = [name for name in names if name in found]
    if len(given) > 1:
        raise syntax_error()
    return given[0] if given else ""
