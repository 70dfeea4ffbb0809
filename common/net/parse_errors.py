"""Turns parser errors from msgspec and aiohttp into one sentence that explains how to fix the request.

This code runs only for rejected requests. It depends on the wording of the libraries' errors, which tests check. An
unknown msgspec message is shown to the client unchanged. An aiohttp message is never shown, because it quotes the
malformed line, which may be a header with a secret.
"""

import difflib
import json
import re
from collections.abc import Iterator
from typing import Any

import msgspec
from aiohttp import http_exceptions
from msgspec import inspect

#: Maximum length of client input that is quoted in an error.
QUOTED_LENGTH_MAX = 60

_AT = re.compile(r"(?P<what>.*?)(?: - at `(?P<path>\$.*)`)?", re.DOTALL)
_MISSING = re.compile(r"Object missing required field `(?P<name>.*)`", re.DOTALL)
_UNKNOWN = re.compile(r"Object contains unknown field `(?P<name>.*)`", re.DOTALL)
_WRONG_TYPE = re.compile(r"Expected `(?P<wanted>[^`]*)`, got `(?P<got>[^`]*)`")
_LENGTH = re.compile(r"Expected `(?P<kind>[^`]*)` of length (?P<relation>[<>]=)?\s?(?P<bound>\d+)")
_BOUND = re.compile(r"Expected `[^`]*` (?P<relation>[<>]=?) (?P<bound>\S+)")
_MALFORMED = re.compile(r"JSON is malformed: (?P<what>.*) \(byte (?P<at>\d+)\)", re.DOTALL)
#: Magic numbers of gzip and zstd.
_COMPRESSED = (b"\x1f\x8b", b"\x28\xb5\x2f\xfd")
_FORM = re.compile(rb"[\w.%+-]+=")
_WORD = re.compile(rb"[A-Za-z_]+")
_WORD_LENGTH_MAX = 16
_ENUM = re.compile(r"Invalid enum value (?P<value>.*)", re.DOTALL)
_NOT_A_TIME = re.compile(r"Invalid RFC3339 encoded datetime|Expected `datetime( \| null)?`, got `[^`]*`")
_STEP = re.compile(r"\.([^.\[]+)|\[(\d+|\.\.\.)\]")

#: Literals from programming languages that clients send by mistake, with the hint for each.
_LITERALS = {
    **dict.fromkeys((b"True", b"TRUE"), "`true` is"),
    **dict.fromkeys((b"False", b"FALSE"), "`false` is"),
    **dict.fromkeys((b"None", b"undefined", b"nil", b"NULL", b"Null"), "`null` is"),
    **dict.fromkeys((b"NaN", b"nan", b"Infinity", b"inf", b"Inf"), "which has no such number; send null or a string"),
}

_TYPES = {
    "str": "a string in quotes",
    "int": "a whole number",
    "float": "a number",
    "bool": "true or false",
    "array": "a list",
    "object": "an object",
    "null": "null",
}
_GOT_TYPES = {**_TYPES, "str": "a string", "float": "a decimal number"}
_RELATIONS = {">=": "at least", "<=": "at most", ">": "above", "<": "below", None: "exactly"}
_UNITS = {"str": "character", "array": "item", "object": "field"}
#: Maps the start of an aiohttp parser error to the message for the client.
_HTTP_ERRORS = (
    ("Missing 'Host'", "The header `Host` is missing; HTTP/1.1 needs it"),
    ("Too many headers", "The request has too many headers; send fewer"),
    ("Transfer-Encoding can't be present", "`Content-Length` and `Transfer-Encoding` cannot be combined; send one"),
    ("Content-Length can't be present", "`Content-Length` and `Transfer-Encoding` cannot be combined; send one"),
    ("Invalid character in chunk size", "The body has invalid chunked encoding"),
    ("Received HTTPS traffic", "This port speaks HTTP, not HTTPS; use http://"),
    ("Invalid method", "The HTTP method is invalid"),
    ("Pause on PRI", "This port speaks HTTP/1.1, not HTTP/2"),
)


def describe_decode_error(
    error: Exception, kind: type[msgspec.Struct], *, noun: str = "field", whole: str = "body", text: bytes = b""
) -> str:
    """Returns the message for an error that msgspec raised while decoding the struct `kind`.
    `whole` is the message's word for the input, and `noun` its word for one part. `text` is the raw JSON, if any."""
    if isinstance(error, UnicodeDecodeError):
        return f"The {whole} is not valid UTF-8: {_encoding(text) or _send_utf8(whole)}."
    if isinstance(error, RecursionError):
        return f"The {whole} is nested too deeply; send fewer lists and objects inside one another."
    if not isinstance(error, msgspec.ValidationError):
        return f"The {whole} is not valid JSON: {_not_json(str(error), text)}."
    match = _AT.fullmatch(str(error))
    assert match is not None, "the pattern matches any text"
    path = (match["path"] or "$")[1:].lstrip(".")
    if _NOT_A_TIME.fullmatch(match["what"]):
        return f"The {noun} `{_clip(path)}` must be a time such as `2026-12-21T08:00:00+01:00`{_time_advice(text)}."
    return _invalid(match["what"], path, kind, noun, whole)


def _send_utf8(whole: str) -> str:
    # Windows PowerShell 5.1 encodes a body as Latin-1, unless the content type names a charset.
    in_powershell = "; in PowerShell, use `-ContentType 'application/json; charset=utf-8'`" if whole == "body" else ""
    return f"send text encoded as UTF-8{in_powershell}"


def _time_advice(text: bytes) -> str:
    """Returns a hint if `text` has a time in the format of `ConvertTo-Json` in Windows PowerShell 5.1."""
    if b"/Date(" not in text:
        return ""
    return ", not `/Date(...)/`; in PowerShell, convert it with `.ToUniversalTime().ToString('o')`"


def _not_json(message: str, text: bytes) -> str:
    """Explains why `text` is not valid JSON."""
    if message == "Input data was truncated":
        return "it ends too early, or an escape in it is half of a surrogate pair" if text.strip() else "it is blank"
    match = _MALFORMED.fullmatch(message)
    if match is None:
        return message.removeprefix("JSON is malformed: ")
    at = int(match["at"])
    if at == 0 and (encoding := _encoding(text)):
        return encoding
    if at == 0 and _FORM.match(text):
        return 'it looks like a form; send an object such as {"key": "a"}'
    return f"{match['what']} at byte {at}{_advice(match['what'], text, at)}"


def _encoding(text: bytes) -> str:
    """Returns a hint if `text` looks compressed or encoded as UTF-16 or UTF-32, and otherwise an empty string."""
    if text.startswith(_COMPRESSED):
        return "it is compressed; send it uncompressed"
    if not json.detect_encoding(text).startswith("utf-8"):
        return "it is encoded as UTF-16 or UTF-32; send UTF-8"
    return ""


def _advice(what: str, text: bytes, at: int) -> str:
    """Returns a hint based on the byte at which parsing failed."""
    if what.startswith("trailing comma"):
        return "; remove the comma after the last item"
    if what == "trailing characters":
        return "; send one value, and nothing after it"
    if what == "invalid escape character in string":
        return "; a backslash in a string is written as \\\\"
    if what == "invalid number":
        return "; numbers are like 5, -0.5 or 1e9"
    word = _word_at(text, at)
    if word in _LITERALS:
        return f"; `{word.decode()}` is not JSON, {_LITERALS[word]}"
    if text[at : at + 1] in (b"\n", b"\r", b"\t"):
        return "; line breaks and tabs in a string are written as \\n, \\r and \\t"
    if text[at : at + 1] in (b",", b"}", b"]"):
        return "; a name or a value is missing before it"
    if text[at : at + 1] == b"/":
        return "; JSON has no comments"
    if text[at : at + 1] in (b"+", b"."):
        return "; numbers are like 5, -0.5 or 1e9"
    if text[at : at + 1] in (b"'", b"`", b"\xe2") or (what == "object keys must be strings" or word):
        return "; names and strings need double quotes"
    return ""


def _word_at(text: bytes, at: int) -> bytes:
    """Returns the unquoted word that contains the byte at offset `at`, or empty bytes."""
    if not _WORD.match(text, at):
        return b""
    start = at
    while start > 0 and at - start < _WORD_LENGTH_MAX and _WORD.fullmatch(text, start - 1, start):
        start -= 1
    match = _WORD.match(text, start)
    return b"" if match is None else match[0][:_WORD_LENGTH_MAX]


def _invalid(what: str, path: str, kind: type[msgspec.Struct], noun: str, whole: str) -> str:
    """Explains a validation error. `path` looks like `locks[0].key`, or is empty for the top-level object."""
    subject = f"The {noun} `{_clip(path)}`" if path else f"The {whole}"
    if match := _MISSING.fullmatch(what):
        name = _join(path, match["name"])
        return f"The {noun} `{name}` is missing; {_advice_if_missing(_type_at(kind, name))}."
    if match := _UNKNOWN.fullmatch(what):
        return _unknown(match["name"], path, kind, noun)
    if match := _WRONG_TYPE.fullmatch(what):
        wanted = " or ".join(_TYPES.get(name, name) for name in match["wanted"].split(" | "))
        got = _GOT_TYPES.get(match["got"], match["got"])
        return f"{subject} must be {wanted}, not {got}."
    if match := _LENGTH.fullmatch(what):
        unit = _UNITS.get(match["kind"], "item") + ("" if match["bound"] == "1" else "s")
        return f"{subject} must have {_RELATIONS[match['relation']]} {match['bound']} {unit}."
    if match := _BOUND.fullmatch(what):
        return f"{subject} must be {_RELATIONS[match['relation']]} {match['bound'].removesuffix('.0')}."
    if match := _ENUM.fullmatch(what):
        allowed = ", ".join(f"`{value}`" for value in _choices(_type_at(kind, path)))
        return f"{subject} cannot be {_clip(match['value'])}; use {allowed or 'a listed value'}."
    if what.lower().endswith("out of range"):
        return f"{subject} is a number out of range; give a smaller one."
    return f"{subject} is invalid: {what[:200]}."


def _advice_if_missing(field: inspect.Type | None) -> str:
    """A field can have its own advice, as `Meta(extra={"if_missing": ...})`."""
    extra = field.extra if isinstance(field, inspect.Metadata) else None
    return str((extra or {}).get("if_missing", "add it"))


def _unknown(name: str, path: str, kind: type[msgspec.Struct], noun: str) -> str:
    known = [
        field.encode_name
        for struct in _alternatives(_type_at(kind, path))
        if isinstance(struct, inspect.StructType)
        for field in struct.fields
    ]
    near = difflib.get_close_matches(name[:QUOTED_LENGTH_MAX], known, n=1)
    if near:
        hint = f"did you mean `{near[0]}`?"
    elif known:
        hint = f"valid names are {', '.join(f'`{each}`' for each in known)}."
    else:
        hint = f"no {noun} is accepted here."
    return f"There is no {noun} `{_join(path, name)}`; {hint}"


def _join(path: str, name: str) -> str:
    return _clip(f"{path}.{name}" if path else name)


def _clip(text: str) -> str:
    return text if len(text) <= QUOTED_LENGTH_MAX else text[: QUOTED_LENGTH_MAX - 3] + "..."


def _type_at(kind: type[msgspec.Struct], path: str) -> inspect.Type | None:
    """Returns the type at `path` in the struct `kind`, or None if it is unknown."""
    found: inspect.Type | None = inspect.type_info(kind)
    for name, index in _STEP.findall(f".{path}" if path else ""):
        found = next(_inside(found, name if not index else None), None)
    return found


def _inside(container: inspect.Type | None, name: str | None) -> Iterator[inspect.Type]:
    """Yields the possible types of the field `name`, or of the container's items if `name` is None."""
    for each in _alternatives(container):
        if name is not None and isinstance(each, inspect.StructType):
            yield from (field.type for field in each.fields if field.encode_name == name)
        elif name is None and isinstance(each, inspect.CollectionType):
            yield each.item_type
        elif name is None and isinstance(each, inspect.DictType):
            yield each.value_type


def _alternatives(found: inspect.Type | None) -> tuple[inspect.Type, ...]:
    if found is None:
        return ()
    if isinstance(found, inspect.Metadata):
        return _alternatives(found.type)
    if isinstance(found, inspect.UnionType):
        return tuple(each for one in found.types for each in _alternatives(one))
    return (found,)


def _choices(found: inspect.Type | None) -> list[Any]:
    choices: list[Any] = []
    for each in _alternatives(found):
        if isinstance(each, inspect.LiteralType):
            choices += each.values
        elif isinstance(each, inspect.EnumType):
            choices += [member.value for member in each.cls]
    return choices


def describe_http_error(error: http_exceptions.HttpProcessingError) -> str:
    if isinstance(error, http_exceptions.LineTooLong):
        return f"The request line or a header is over {error.args[1]} bytes; shorten it."
    for beginning, words in _HTTP_ERRORS:
        if error.message.removeprefix("Bad status line:").lstrip().startswith(beginning):
            return f"{words}."
    if isinstance(error, http_exceptions.InvalidURLError):
        return "The URL is invalid; check the text between the method and the HTTP version."
    if isinstance(error, http_exceptions.BadStatusLine):
        return "The request line is invalid; it must look like `GET /health HTTP/1.1`."
    return "The request is not valid HTTP; check its headers, and how its body is sent."
