"""Records the results of a program in a normalized form, and compares recordings.

Strings, booleans and counts are kept exactly, because programs depend on them. A value that differs between
clusters, such as an id or a time, is replaced with its type: `{"ok": true, "token": 17}` becomes `{"ok": true,
"token": "(number)"}`.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

#: One record: the label of an action and its result.
Line = tuple[str, Any]

KINDS = ANY, NUMBER, TEXT, TRUTH = "(any)", "(number)", "(text)", "(truth)"

#: Fields that differ between clusters.
VARY = {
    "began", "bytes", "dead_fullness", "detail", "duplicates", "fill", "hash", "highest_token", "last_due", "leader",
    "lease", "longest_snoozed_id", "mark", "move_id", "msg_id", "msg_ids", "mufakat.due", "next_due", "position",
    "previous_version", "rate_bytes", "receipt", "settings_version", "token", "version",
}  # fmt: skip
#: Fields with these suffixes also differ between clusters.
VARYING_ENDS = ("_s", "_ms", "_index")
_ADDRESS = re.compile(r"(http://)?\d+(\.\d+){3}(:\d+)?")


def meaning_of(value: Any, name: str = "") -> Any:
    """Returns the value with all cluster-specific parts replaced by their types."""
    if name == "peer_lags":
        # Only a leader has these, and any node may lead.
        return ANY
    if isinstance(value, dict):
        return {key: meaning_of(each, key) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return [meaning_of(each, name) for each in value]
    if name == "cluster":
        # A simulated cluster has no id.
        return ANY
    if value is None or isinstance(value, bool):
        return value
    if name in VARY or name.endswith(VARYING_ENDS) or (isinstance(value, str) and _ADDRESS.fullmatch(value)):
        return _kind_of(value)
    return value


def kinds_of(value: Any) -> Any:
    """Returns only the field names and value types, for results whose values depend on timing."""
    if isinstance(value, dict):
        return {key: kinds_of(each) for key, each in value.items()}
    if isinstance(value, list):
        return [kinds_of(value[0])] if value else ANY
    return _kind_of(value)


def _kind_of(value: Any) -> str:
    if value in KINDS:
        return str(value)
    if isinstance(value, bool):
        return TRUTH
    return ANY if value is None else TEXT if isinstance(value, str) else NUMBER


def differences(then: Any, now: Any, where: str = "") -> Iterator[str]:
    """Yields a description of each part of `then` that is missing or different in `now`."""
    if isinstance(then, dict) and isinstance(now, dict):
        for name, value in then.items():
            if name in now:
                yield from differences(value, now[name], f"{where}.{name}")
            else:
                yield f"{where}.{name} is gone; it was {json.dumps(value)}"
    elif isinstance(then, list) and isinstance(now, list) and len(then) == len(now):
        for number, (value, present) in enumerate(zip(then, now, strict=True)):
            yield from differences(value, present, f"{where}[{number}]")
    elif isinstance(then, list) and isinstance(now, list):
        # New items may appear between the old items.
        rest = iter(now)
        for number, value in enumerate(then):
            if all(any(differences(value, present)) for present in rest):
                yield f"{where}[{number}] is gone; it was {json.dumps(value)}"
                return
    elif then != now and ANY not in (then, now):
        yield f"{where} was {json.dumps(then)}, and is {json.dumps(now)}"


class Told:
    """The recorded results of one program, in order."""

    def __init__(self) -> None:
        self.lines: list[Line] = []

    def __call__(self, what: str, value: Any) -> None:
        """Records a result. The label `what` describes the action, and must be the same in every run."""
        self.lines.append((what, meaning_of(value)))


def write(path: Path, lines: list[Line]) -> None:
    """Writes one record per line, so that diffs are readable."""
    told = ",\n".join(json.dumps(line, ensure_ascii=False) for line in lines)
    path.write_text(f"[\n{told}\n]\n", "utf-8")


def read(path: Path) -> list[Line]:
    return [(what, value) for what, value in json.loads(path.read_text("utf-8"))]
