"""What a user gives: times, commands, and values to be stored.

A value is an argument, `@FILE`, or `-` for standard input.

The rule of the file: what is JSON is taken as JSON, and all else as text. What was meant as JSON and is none, as with
one comma too many, is refused. JSON is handed on as it was written, so no number loses a digit.
"""

import re
import sys
from codecs import BOM_UTF16_BE, BOM_UTF16_LE
from math import inf, isfinite, nan
from typing import IO, TYPE_CHECKING, Any

import click

if TYPE_CHECKING:
    from msgspec import Raw

#: Nothing so long is a value: the cluster takes 1 MiB, and JSON may be written with blanks.
BYTES_MAX = 8 << 20

HELP = "A value is JSON, else text; @FILE is what a file has, and - what comes on standard input."

_GAP = r"(?: \s | (?<!\S) (?: (?://|\#)[^\n]*+ | /\*.*?\*/ ) )"
_QUOTED = r"""(?: "(?:[^"\\]|\\.)*+(?:"|\Z) | '(?:[^'\\]|\\.)*+' )"""
_NAMED = r"""\s*+ : (?: \s*+ [\w$-][^\[\]{},:;"'\n]*+ )?+"""
#: What somebody means as JSON: it begins with a bracket, and nothing is in it but what JSON has or is often taken to
#: have: comments, single quotes, `NaN`, names and texts without quotes. Most text in brackets has more, as
#: `[info] started`, `{{ name }}` and `[1,10)`.
_MEANT_AS_JSON = rf"""(?xs)
    {_GAP}*+ (?= [\[{{] \W* [\w"'] ) (?:
        [{{,] {_GAP}*+ [^\W\d][\w$-]*+ {_NAMED}          # a name without quotes
      | \{{ {_GAP}*+ (?= {_QUOTED} \s*+ : | \}} | \Z )    # an object, and no set
      | {_QUOTED} (?: {_NAMED} )?+
      | (?: [+-]?(?:\d++\.?+\d*+|\.\d++)(?:[eE][+-]?\d++)?+ | [+-]?Infinity | NaN | None | (?i:true|false) | null )
        (?= {_GAP}*+ (?: [\],}}] | \Z ) )
      | [\[\]}},] | {_GAP}
    )*+"""
#: Nobody begins a text so, but a template. What is wrong may be anything then: quotes within quotes, `18:00`.
_BEGUN_AS_JSON = re.compile(
    r"""(?xs) \s* \{ \s* (?:
        ["“] [^"”\n]* ["”]
      | " [\w$-]+ (?= \s* : [^"]* (?: "[^"]*"[^"]* )* \Z )     # a name whose second quote is missing
      | [\w$-]+ "                                             # or the first one
    ) \s* : (?! .* (?: \{[{%] | \$\{ | <% ) )"""
)
#: What is left over behind a whole value by mistake. Other text may stand there: many have a value in each line.
_LEFT_OVER = re.compile(rb"[\s,\]}]*+(?:\Z|//|/\*|#)")
_MALFORMED = re.compile(r"JSON is malformed: (.*) \(byte (\d+)\)")


class Seconds(click.ParamType):  # type: ignore[type-arg]  # it has none before click 8.5
    """A time with an end.

    Args:
        above: it may not be 0.
        most: it may not be more.
    """

    name = "seconds"

    def __init__(self, *, above: bool = False, most: float = inf) -> None:
        self._above = above
        self._most = most

    def convert(self, value: Any, param: click.Parameter | None, context: click.Context | None) -> float:
        try:
            number = float(value)
        except ValueError:
            number = nan
        if not isfinite(number) or number < 0 or (self._above and not number):
            self.fail(f"{value!r} is no number of seconds{' above 0' * self._above}.", param, context)
        if number > self._most:
            self.fail(f"The cluster allows at most {self._most:.0f} seconds.", param, context)
        return number


def command_of(words: tuple[str, ...]) -> tuple[str, ...]:
    """The command that is to be run here: what stands behind a name and `--`.

    Raises:
        click.UsageError: there is none, or it cannot be run on this system.
    """
    words = words[words[:1] == ("--",) :]
    if not words:
        raise click.UsageError("Say behind `--` which command to run.")
    if words[0].startswith("-"):
        raise click.UsageError(f"Options stand before the name, and `{words[0]}` stands behind it.")
    if sys.platform == "win32":
        raise click.UsageError("This needs Linux or macOS: on Windows, a command cannot be asked to end.")
    return words


def value_of(given: str, *, is_text: bool = False) -> "str | Raw":
    """The value that `given` stands for.

    Args:
        is_text: it is text, whatever it looks like.

    Raises:
        click.BadParameter: it cannot be read, or was meant as JSON and is none.
    """
    import msgspec

    text = _read(given)
    if is_text:
        return text
    try:
        msgspec.json.decode(text)
    except msgspec.DecodeError as error:
        is_named_so = given.startswith("@") and given.lower().endswith(".json")
        wrong = _slip_in(text, str(error), is_named_so=is_named_so)
        if not wrong:
            return text
        name = "Standard input" if given == "-" else given[1:] if given.startswith("@") else "The value"
        if isinstance(error, msgspec.ValidationError):
            told = f"{name} has a number that is out of range. Put the number in double quotes, or use --text."
            raise click.BadParameter(told) from None
        told = f"{name} looks like JSON and is none ({wrong}); if it is text, say --text."
        raise click.BadParameter(told) from None
    except RecursionError:
        raise click.BadParameter("The value is JSON that is nested too deeply.") from None
    return msgspec.Raw(text.encode())


def _slip_in(text: str, error: str, *, is_named_so: bool) -> str:
    """What is wrong with a text that was meant as JSON, by the `error` of its decoder; empty: it is only text. A file
    that is named so begins like JSON, too, unless a download has failed."""
    data, wrong = text.encode(), "it ends too early"
    if match := _MALFORMED.fullmatch(error):
        what, place = match[1], int(match[2])
        if what == "trailing characters" and not _LEFT_OVER.match(data, place - 1):
            return ""
        if what == "object keys must be strings" and '"' not in text:
            what = "names stand in double quotes, which a shell may have taken away"
        line = data.count(b"\n", 0, place) + 1
        wrong = f"line {line}: {what}"
    is_other = is_named_so and not text.lstrip().startswith(("{", "["))
    is_meant = is_other or _BEGUN_AS_JSON.match(text) or re.fullmatch(_MEANT_AS_JSON, text)
    return wrong if is_meant else ""


def _read(given: str) -> str:
    if given == "-":
        try:
            return _text_of(sys.stdin.buffer, "standard input")
        except OSError as error:
            raise click.BadParameter(f"Standard input cannot be read: {error.strerror}.") from None
    if not given.startswith("@"):
        return given
    try:
        with open(given[1:], "rb") as file:
            return _text_of(file, given[1:])
    except OSError as error:
        raise click.BadParameter(
            f'{given[1:]}: {error.strerror}. (A text that begins with @ is written as JSON: \'"{given}"\'.)'
        ) from None


def _text_of(file: IO[bytes], name: str) -> str:
    """What a file has, less one end of a line, as a shell does with $(...)."""
    data = file.read(BYTES_MAX + 1)
    if len(data) > BYTES_MAX:
        raise click.BadParameter(f"{name} has more than {BYTES_MAX >> 20} MiB; the cluster takes values up to 1 MiB.")
    # PowerShell 5.1 writes UTF-16 by `>`, and UTF-8 with a byte order mark.
    encoding = "utf-16" if data.startswith((BOM_UTF16_LE, BOM_UTF16_BE)) else "utf-8-sig"
    try:
        text = data.decode(encoding)
        if "\0" in text[:2]:
            raise ValueError("UTF-16 without its mark, or UTF-32")
    except ValueError:
        raise click.BadParameter(f"{name} is no text in UTF-8. Encode it first, for example with `base64`.") from None
    return text.removesuffix("\n").removesuffix("\r")
