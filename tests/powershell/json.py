"""Reads and writes JSON as the two PowerShell editions do.

    Windows PowerShell 5.1   aligns nested values in columns, and escapes ', <, > and & as Unicode escapes
    PowerShell 7             indents by two spaces, and does not escape these characters
"""

import json
import re
from typing import Any

from tests.powershell.web import Edition

#: The default depth of `ConvertTo-Json`. Deeper values are converted to strings.
DEPTH_DEFAULT = 2


class Members(dict[str, Any]):
    """A hashtable or a parsed JSON object. Keys are case-insensitive."""

    def __getitem__(self, name: str) -> Any:
        return next((value for each, value in self.items() if each.lower() == name.lower()), None)


def from_json(text: str) -> Any:
    return json.loads(text, object_hook=Members)


def to_json(value: Any, edition: Edition, *, depth: int = DEPTH_DEFAULT, compress: bool = False) -> str:
    """Returns the output of `ConvertTo-Json`."""
    seen = _cut_off(value, depth)
    if compress:
        text = json.dumps(seen, ensure_ascii=False, separators=(",", ":"))
    elif edition.is_windows:
        text = _aligned(seen)
    else:
        text = json.dumps(seen, ensure_ascii=False, indent=2).replace("\n", "\r\n")
    # These characters occur only inside JSON strings.
    return re.sub("['<>&]", lambda found: f"\\u{ord(found[0]):04x}", text) if edition.is_windows else text


def _cut_off(value: Any, depth: int) -> Any:
    if isinstance(value, dict):
        if depth < 0:
            return "System.Collections.Hashtable"
        return {name: _cut_off(each, depth - 1) for name, each in value.items()}
    if isinstance(value, list):
        return " ".join(map(str, value)) if depth < 0 else [_cut_off(each, depth - 1) for each in value]
    return value


def _aligned(value: Any, column: int = 0) -> str:
    if not isinstance(value, dict | list) or not value:
        return json.dumps(value, ensure_ascii=False)
    inside = column + 4
    if isinstance(value, dict):
        brackets, names = "{}", [f"{json.dumps(name, ensure_ascii=False)}:  " for name in value]
        lines = [name + _aligned(each, inside + len(name)) for name, each in zip(names, value.values(), strict=True)]
    else:
        brackets, lines = "[]", [_aligned(each, inside) for each in value]
    joined = f",\r\n{' ' * inside}".join(lines)
    return f"{brackets[0]}\r\n{' ' * inside}{joined}\r\n{' ' * column}{brackets[1]}"
