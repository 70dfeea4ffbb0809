"""Reads the token file, which has one access token per line in the forms of `MUFAKAT_AUTH_TOKENS`.

    # a comment
    admin:<ADMIN_TOKEN>
    client name=orders prefix=orders: token=<ORDERS_TOKEN>

One invalid line makes the whole file invalid. Such a file adds no token, because its mistake may have widened the
rights of an entry. It still revokes tokens (`remaining_in`), because a typo must not keep a deleted token valid.
Error messages never quote the file, which is secret.
"""

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from .env_file import decoded_lines
from .parsers import SettingsError
from .placeholders import weakness_of
from .tokens import Prefixes, Token, parse_entries, unnamed_in

FILE_VARIABLE = "MUFAKAT_AUTH_TOKENS_FILE"
FILE_BYTES_MAX = 1 << 20

#: A secret may contain `#`, but no space.
_COMMENT = re.compile(r"(?:^|\s)#.*")


class TooLarge(SettingsError):
    """The file is readable, but invalid because of its size. `lines` are its complete lines within the limit."""

    def __init__(self, path: str, lines: list[str]) -> None:
        super().__init__(FILE_VARIABLE, f"{path} has more than {FILE_BYTES_MAX} bytes")
        self.lines = lines


def read_lines(path: str) -> list[str]:
    """Returns the file's lines. The last one is empty if the file ends with a line break. Raises SettingsError."""
    try:
        # Opening a named pipe would block forever.
        if not Path(path).is_file():
            raise SettingsError(FILE_VARIABLE, f"{path} is missing, or is not a file")
        with open(path, "rb") as file:
            data = file.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        raise SettingsError(FILE_VARIABLE, f"{path} cannot be read: {error.strerror}") from error
    lines = decoded_lines(data)
    if len(data) > FILE_BYTES_MAX:
        raise TooLarge(path, lines[:-1])
    return lines


def tokens_in(lines: Sequence[str], fixed: Sequence[Token], earlier: Sequence[str] = ()) -> tuple[Token, ...]:
    """Returns the tokens `fixed` of the setting, followed by those of the lines. Raises SettingsError.

    Args:
        earlier: the lines of the last valid version of the file. They show whether this version was cut.
    """
    last = lines[-1]
    if last.strip() and any(each.startswith(last) and each[len(last) :].strip() for each in earlier):
        raise SettingsError(FILE_VARIABLE, f"line {len(lines)} seems cut; if it is complete, add a line break")
    found = {token.secret: token for token in fixed}
    unnamed = unnamed_in(fixed)
    for number, line in enumerate(lines, 1):
        text, place = _COMMENT.sub("", line), f"line {number}"
        try:
            if not "".join(text.split()).isprintable():
                raise ValueError(f"{place} has an invisible character, or is not saved as UTF-8")
            for token in parse_entries(text, unnamed, place):
                if weakness := weakness_of(token.secret):
                    raise ValueError(f"the token of {place} {weakness}")
                # With two copies, deleting one of them would not revoke the token.
                if found.setdefault(token.secret, token) is not token:
                    raise ValueError(f"{place} repeats a token of an earlier line or of MUFAKAT_AUTH_TOKENS")
        except ValueError as error:
            raise SettingsError(FILE_VARIABLE, str(error)) from error
    return tuple(found.values())


def remaining_in(lines: Sequence[str], fixed: Sequence[Token], current: Iterable[Token]) -> tuple[Token, ...]:
    """Returns the `current` tokens that stay valid with an invalid file: the tokens `fixed` of the setting, and those
    whose entry is unchanged and in a valid line."""
    entries = set(map(_entry_of, fixed))
    for line in lines:
        # No part of an invalid line counts. The rest of the line may be meant to restrict or disable its entry.
        with suppress(ValueError):
            entries.update(map(_entry_of, parse_entries(_COMMENT.sub("", line), Counter())))
    return tuple(token for token in current if _entry_of(token) in entries)


def _entry_of(token: Token) -> tuple[str, str, Prefixes, str]:
    """A default name is no part of the entry, because it depends on the other lines."""
    return token.secret, token.role, token.prefixes, "" if token.has_default_name else token.name
