"""Parses numbers and command options in the same way as Redis."""

from decimal import Decimal, InvalidOperation
from math import isfinite

from mufakat_server.services.cache.databases import DATABASES

from .errors import not_an_integer, syntax_error
from .replies import RedisError
from .values import NUMBER_MAX, NUMBER_MIN, whole_number

#: A float increment, such as `INCRBYFLOAT`, rejects operands whose decimal exponent is above 300 or below -300.
_DIGITS_MAX = 300
#: A sum keeps 17 digits after the decimal point.
_SUM_DIGITS = Decimal(1).scaleb(-17)
#: Maximum number of words in the options of a command, which are parsed without a pause. Only a command that repeats
#: its options can have so many.
OPTION_WORDS_MAX = 30_000
#: Python accepts it in numbers, and Redis does not.
_UNDERSCORE = ord("_")


def check_option_count(count: int) -> None:
    if count > OPTION_WORDS_MAX:
        raise RedisError(f"ERR syntax error, options can have at most {OPTION_WORDS_MAX} words; do not repeat them")


def integer(text: bytes, problem: str = "") -> int:
    number = whole_number(text)
    if number is None:
        raise RedisError(f"ERR {problem}") if problem else not_an_integer()
    return number


def at_least(lowest: int, text: bytes, problem: str) -> int:
    number = integer(text, problem)
    if number < lowest:
        raise RedisError(f"ERR {problem}")
    return number


def pop_count(arguments: list[bytes]) -> int:
    """Parses the count of `command key [count]`."""
    return at_least(0, arguments[2], "value is out of range, must be positive") if len(arguments) == 3 else 1


def signed_count(text: bytes) -> int:
    """Parses a count that may be negative, as in `SRANDMEMBER`. Rejects -2**63, whose absolute value overflows."""
    number = integer(text)
    if number < -NUMBER_MAX:
        raise RedisError(f"ERR value is out of range, value must between {-NUMBER_MAX} and {NUMBER_MAX}")
    return number


def draw_count(words: list[bytes], option: bytes) -> int:
    """Parses `[count [option]]` of a command that returns random members."""
    count = signed_count(words[0]) if words else 1
    if [word.upper() for word in words[1:3]] not in ([], [option]):
        raise syntax_error()
    if words[1:] and abs(count) > NUMBER_MAX // 2:
        raise RedisError("ERR value is out of range")
    return count


def checked_sum(number: int, by: int) -> bytes:
    if not NUMBER_MIN <= number + by <= NUMBER_MAX:
        raise RedisError("ERR increment or decrement would overflow")
    return b"%d" % (number + by)


def scan_words(words: list[bytes], valued: str, flags: str = "") -> tuple[int, int, dict[str, bytes]]:
    """Parses `cursor [option value ...]` of a scan. Returns the cursor, the count and the options."""
    if not words[0].isdigit() or len(words[0]) > 20 or int(words[0]) >> 64:
        raise RedisError("ERR invalid cursor")
    given = options(words[1:], flags="NOVALUES", valued=valued)
    if "NOVALUES" in given and "NOVALUES" not in flags:
        raise RedisError("ERR NOVALUES option can only be used in HSCAN")
    count = integer(given.get("COUNT", b"10"))
    if count < 1:
        raise syntax_error()
    return int(words[0]), count, given


def database_of(text: bytes, problem: str = "") -> int:
    number = integer(text, problem)
    if not 0 <= number < DATABASES:
        raise RedisError("ERR DB index is out of range")
    return number


def double(text: bytes, problem: str = "value is not a valid float") -> float:
    try:
        number = float(text)
    except ValueError:
        raise RedisError(f"ERR {problem}") from None
    if _UNDERSCORE in text or text != text.strip() or not (isfinite(number) or b"inf" in text.lower()):
        raise RedisError(f"ERR {problem}")
    return number


def decimal(text: bytes, problem: str = "value is not a valid float") -> Decimal:
    try:
        number = Decimal(text.decode("ascii"))
    except UnicodeDecodeError, InvalidOperation:
        number = Decimal("nan")
    if number.is_nan() or _UNDERSCORE in text or text != text.strip():
        raise RedisError(f"ERR {problem}")
    return number


def sum_text(number: Decimal, by: Decimal) -> bytes:
    """Returns the sum in Redis's format. Raises `RedisError` if an operand is infinite or out of range."""
    if not (number.is_finite() and by.is_finite()):
        raise RedisError("ERR increment would produce NaN or Infinity")
    if any(each and abs(each.adjusted()) > _DIGITS_MAX for each in (number, by)):
        raise RedisError("ERR value is not a valid float")
    total = number + by
    if total.as_tuple().exponent < _SUM_DIGITS.as_tuple().exponent:  # type: ignore[operator]  # `total` is finite
        total = total.quantize(_SUM_DIGITS)
    text = format(total, "f")
    if "." in text:
        text = text.rstrip("0").rstrip(".")
    return b"0" if text in ("-0", "") else text.encode()


def options(words: list[bytes], *, flags: str = "", valued: str = "") -> dict[str, bytes]:
    """Parses the options of a command into a dict by name. If an option appears twice, its last value wins. Raises
    `RedisError` if an option is unknown or lacks its value."""
    check_option_count(len(words))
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
    """Returns the one option of `names` that was given, or "". Raises `RedisError` if several were given."""
    given = [name for name in names if name in found]
    if len(given) > 1:
        raise syntax_error()
    return given[0] if given else ""


def choice(word: bytes, both: tuple[bytes, bytes]) -> bool:
    """Returns True for the first of two keywords, and False for the second. Raises `RedisError` for other words."""
    if word.upper() not in both:
        raise syntax_error()
    return word.upper() == both[0]


def multi_pop_options(words: list[bytes], ends: tuple[bytes, bytes]) -> tuple[list[bytes], bool, int]:
    """Parses `numkeys key ... end [COUNT count]`, where `end` is one of `ends`, such as LEFT or RIGHT.
    Returns `(keys, end == ends[0], count)`."""
    end = 1 + at_least(1, words[0], "numkeys should be greater than 0")
    if end >= len(words):
        raise syntax_error()
    is_first, rest = choice(words[end], ends), words[end + 1 :]
    if rest and (len(rest) != 2 or rest[0].upper() != b"COUNT"):
        raise syntax_error()
    return words[1:end], is_first, at_least(1, rest[1], "count should be greater than 0") if rest else 1
