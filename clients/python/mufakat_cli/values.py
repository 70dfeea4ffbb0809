"""Parses user input: durations, commands, and values to store.

A value is an argument, `@FILE`, or `-` for standard input. Valid JSON is stored as JSON, and other input as text.
Input that looks like JSON with a mistake, such as an extra comma, is rejected. JSON is sent exactly as it was
written, so numbers keep all their digits. With `--raw`, the input is stored as bytes.
"""

import os
import re
import sys
from contextlib import suppress
from math import inf, isfinite, nan
from typing import IO, TYPE_CHECKING, Any

import click

from .text import decode_text

if TYPE_CHECKING:
    from msgspec import Raw

#: Maximum input size. The cluster accepts less, but formatted JSON can be much larger because of whitespace.
BYTES_MAX = 128 << 20
#: Maximum size of an input with one value per line. It is read and validated completely before any value is used.
LINES_BYTES_MAX = 256 << 20
#: File name endings of JSON Lines.
LINES_SUFFIXES = (".jsonl", ".ndjson", ".jsonlines")

UNIT_SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86400}

HELP = "VALUE is JSON, or else text. @FILE reads it from a file, and - from standard input."
RAW_OPTION = click.option("--raw", "is_raw", is_flag=True, help="Treat VALUE as bytes, and keep a final newline.")

_TOO_LARGE = "no value can be that large"
_GAP = r"(?: \s | (?<!\S) (?: (?://|\#)[^\n]*+ | /\*.*?\*/ ) )"
_QUOTED = r"""(?: "(?:[^"\\]|\\.)*+(?:"|\Z) | '(?:[^'\\]|\\.)*+' )"""
_NAMED = r"""\s*+ : (?: \s*+ [\w$-][^\[\]{},:;"'\n]*+ )?+"""
#: Matches input that was probably meant as JSON. It starts with a bracket and contains only JSON tokens and common
#: mistakes: comments, single quotes, `NaN`, unquoted names and strings. Most plain text in brackets does not match,
#: for example `[info] started`, `{{ name }}` and `[1,10)`.
_MEANT_AS_JSON = rf"""(?xs)
    {_GAP}*+ (?= [\[{{] \W* [\w"'] ) (?:
        [{{,] {_GAP}*+ [^\W\d][\w$-]*+ {_NAMED}          # a name without quotes
      | \{{ {_GAP}*+ (?= {_QUOTED} \s*+ : | \}} | \Z )    # an object, and no set
      | {_QUOTED} (?: {_NAMED} )?+
      | (?: [+-]?(?:\d++\.?+\d*+|\.\d++)(?:[eE][+-]?\d++)?+ | [+-]?Infinity | NaN | None | (?i:true|false) | null )
        (?= {_GAP}*+ (?: [\],}}] | \Z ) )
      | [\[\]}},] | {_GAP}
    )*+"""
#: Matches input that starts like a JSON object (`{"name":`), whatever mistakes follow, such as an unquoted `18:00`.
#: A template (input with `{{`, `{%`, `${` or `<%`) does not match.
_BEGUN_AS_JSON = re.compile(
    r"""(?xs) \s* \{ \s* (?:
        ["“] [^"”\n]* ["”]
      | " [\w$-]+ (?= \s* : [^"]* (?: "[^"]*"[^"]* )* \Z )     # a name whose second quote is missing
      | [\w$-]+ "                                             # or the first one
    ) \s* : (?! .* (?: \{[{%] | \$\{ | <% ) )"""
)
#: Matches trailing text that makes a JSON value a mistake: extra commas or closing brackets, or a comment. With
#: other trailing text, such as a second JSON value, the whole input is stored as text.
_LEFT_OVER = re.compile(rb"[\s,\]}]*+(?:\Z|//|/\*|#)")
#: Matches a line break. `str.splitlines` would also split at characters that JSON allows in a string, such as U+2028.
_LINE_BREAK = re.compile(r"\r\n|\r|\n")
_MALFORMED = re.compile(r"JSON is malformed: (.*) \(byte (\d+)\)")


def duration_seconds(text: str) -> int | None:
    """Returns the length of a duration with units, such as `1h30m`, or None for another text."""
    if not re.fullmatch(r"([0-9]{1,9}[smhd])+", text):
        return None
    return sum(int(count) * UNIT_SECONDS[unit] for count, unit in re.findall(r"(\d+)(.)", text))


class Seconds(click.ParamType):  # type: ignore[type-arg]  # not generic before click 8.5
    """A finite duration in seconds or with units, at most `most`. If `above` is true, it must be above 0."""

    name = "seconds"

    def __init__(self, *, above: bool = False, most: float = inf) -> None:
        self._above = above
        self._most = most

    def convert(self, value: Any, param: click.Parameter | None, context: click.Context | None) -> float:
        try:
            number = float(value)
        except ValueError:
            number = nan if (length := duration_seconds(value)) is None else float(length)
        if not isfinite(number) or number < 0 or (self._above and not number):
            self.fail(f"{value!r} is not a number of seconds{' above 0' * self._above}.", param, context)
        if number > self._most:
            self.fail(f"The cluster allows at most {self._most:.0f} seconds.", param, context)
        return number


def command_of(words: tuple[str, ...]) -> tuple[str, ...]:
    """Returns the command without a leading `--`. Raises `click.UsageError` if there is no command, or on Windows."""
    words = words[words[:1] == ("--",) :]
    if not words:
        raise click.UsageError("Give the command to run after `--`.")
    if words[0].startswith("-"):
        raise click.UsageError(f"Options must come before the name, but `{words[0]}` comes after it.")
    if sys.platform == "win32":
        raise click.UsageError("This requires Linux or macOS: Windows cannot stop a command gracefully.")
    return words


def value_of(given: str, *, is_text: bool = False, is_raw: bool = False) -> str | Raw:
    """Reads and parses a value argument.

    Args:
        is_text: treat the input as text, even if it looks like JSON.
        is_raw: treat the input as bytes.

    Raises:
        click.BadParameter: the input cannot be read, or it looks like JSON but is invalid.
    """
    import msgspec

    if is_raw:
        from mufakat._values.forms import as_stored

        if is_text:
            raise click.UsageError("--raw and --text cannot be combined: a value is either bytes or text.")
        data = _read_bytes(given) if _names_input(given) else os.fsencode(given)
        return msgspec.Raw(msgspec.json.encode(as_stored(data)))
    text = _read(given)
    if is_text:
        return text
    try:
        msgspec.json.decode(text)
    except msgspec.DecodeError as error:
        is_json_file = given.startswith("@") and given.lower().endswith(".json")
        wrong = _json_mistake(text, str(error), is_json_file=is_json_file)
        if not wrong:
            return text
        name = _name_of(given)
        if isinstance(error, msgspec.ValidationError):
            message = f"{name} has a number that is out of range. Put the number in double quotes, or use --text."
            raise click.BadParameter(message) from None
        message = f"{name} looks like JSON but is invalid ({wrong}); if it is text, use --text."
        raise click.BadParameter(message) from None
    except RecursionError:
        raise click.BadParameter("The value is JSON that is nested too deeply. Flatten it, or use --text.") from None
    return msgspec.Raw(text.encode())


def lines_of(given: str, *, is_text: bool = False) -> dict[int, str | Raw]:
    """Reads an argument with one value per line. Returns the values by line number, without blank lines.

    Raises:
        click.BadParameter: the input cannot be read, or a line is not JSON and `is_text` is false.
    """
    import msgspec

    values: dict[int, str | Raw] = {}
    text = _read(given, LINES_BYTES_MAX, "divide it, for example with `split`")
    for number, written in enumerate(_LINE_BREAK.split(text), 1):
        # Concatenated files can have a byte order mark at the start of any line.
        line = written.removeprefix("\ufeff")
        if not line.strip():
            continue
        if not is_text and (error := _json_error(line)):
            if not _json_error(text):
                raise click.BadParameter(
                    f"{_name_of(given)} is one JSON value on several lines. Without --lines, it is one message. "
                    "`jq -c '.[]'` puts each element of an array on its own line."
                )
            if line.rstrip().endswith(("{", "[")):
                raise click.BadParameter(
                    f"{_name_of(given)}, line {number}: a value continues on the next line. "
                    "`jq -c .` puts each JSON value on its own line. For text, use --text."
                )
            raise click.BadParameter(
                f"{_name_of(given)}, line {number}: {error}. Each line must be one JSON value; for text, use --text."
            )
        values[number] = line if is_text else msgspec.Raw(line.strip().encode())
    return values


def looks_like_json_lines(given: str, value: str | Raw) -> bool:
    """Returns True if `value`, the result of `value_of(given)`, was probably meant as one value per line."""
    if not isinstance(value, str):
        return False
    lines = [line for line in _LINE_BREAK.split(value) if line.strip()]
    is_named = given.startswith("@") and given.lower().endswith(LINES_SUFFIXES)
    return is_named or (len(lines) > 1 and not any(map(_json_error, lines)))


def _json_error(text: str) -> str:
    """Returns why the text is not JSON, or an empty string if it is JSON."""
    import msgspec

    try:
        msgspec.json.decode(text)
    except msgspec.DecodeError as error:
        return str(error)
    except RecursionError:
        return "JSON is nested too deeply"
    return ""


def _name_of(given: str) -> str:
    return "Standard input" if given == "-" else given[1:] if given.startswith("@") else "The value"


def _json_mistake(text: str, error: str, *, is_json_file: bool) -> str:
    """Describes the decoder's `error` if the text was meant as JSON. Returns an empty string for plain text.

    A `.json` file (`is_json_file`) with plain text counts as a mistake, because it may come from a failed download.
    """
    data, wrong = text.encode(), "it ends too early"
    if match := _MALFORMED.fullmatch(error):
        what, position = match[1], int(match[2])
        if what == "trailing characters" and not _LEFT_OVER.match(data, position - 1):
            return ""
        if what == "object keys must be strings" and '"' not in text:
            what = "names need double quotes, which the shell may have removed"
        line = data.count(b"\n", 0, position) + 1
        wrong = f"line {line}: {what}"
    is_other = is_json_file and not text.lstrip().startswith(("{", "["))
    is_meant = is_other or _BEGUN_AS_JSON.match(text) or re.fullmatch(_MEANT_AS_JSON, text)
    return wrong if is_meant else ""


def _read(given: str, bytes_max: int = BYTES_MAX, advice: str = _TOO_LARGE) -> str:
    return _text_of(_read_bytes(given, bytes_max, advice), _place_of(given)) if _names_input(given) else given


def _names_input(given: str) -> bool:
    return given == "-" or given.startswith("@")


def _place_of(given: str) -> str:
    return "standard input" if given == "-" else given[1:]


def _read_bytes(given: str, bytes_max: int = BYTES_MAX, advice: str = _TOO_LARGE) -> bytes:
    """Reads `-` or `@FILE`."""
    if given == "-":
        try:
            return _limited(sys.stdin.buffer, _place_of(given), bytes_max, advice)
        except OSError as error:
            raise click.BadParameter(f"Standard input cannot be read: {error.strerror}.") from None
    try:
        with open(given[1:], "rb") as file:
            return _limited(file, _place_of(given), bytes_max, advice)
    except OSError as error:
        raise click.BadParameter(
            f"{given[1:]}: {error.strerror}. (To pass a text that begins with @, write it as JSON: '\"{given}\"'.)"
        ) from None


def _limited(file: IO[bytes], name: str, bytes_max: int, advice: str) -> bytes:
    data = file.read(bytes_max + 1)
    if len(data) > bytes_max:
        raise click.BadParameter(f"{name} has more than {bytes_max >> 20} MiB; {advice}.")
    return data


def _text_of(data: bytes, name: str) -> str:
    """Returns the text of a file. Removes one trailing newline, similar to $(...) in a shell."""
    # Binary data that begins with a zero would pass for UTF-16, and be stored as other bytes.
    if b"\0" not in data[:2]:
        with suppress(UnicodeDecodeError):
            return decode_text(data).removesuffix("\n").removesuffix("\r")
    raise click.BadParameter(f"{name} is not valid UTF-8. For one value of bytes, use --raw.")
