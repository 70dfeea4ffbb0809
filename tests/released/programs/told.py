"""What programs were told, in a form that can be compared: fields, kinds of values, and words that mean something.

The rule of the file: texts, truth values and counts stand as they are, since programs look at them. What differs from
cluster to cluster, such as an id or a time, stands as its kind.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

#: What a program did, and what came of it.
Line = tuple[str, Any]

KINDS = ANY, NUMBER, TEXT, TRUTH = "(any)", "(number)", "(text)", "(truth)"

#: Fields that differ from cluster to cluster.
VARY = {
    "began", "bytes", "cluster", "detail", "duplicates", "hash", "highest_token", "last_due", "leader", "lease",
    "move_id", "msg_id", "msg_ids", "next_due", "position", "previous_version", "receipt", "token", "version",
}  # fmt: skip
#: Ends of the names of others.
VARYING_ENDS = ("_s", "_ms", "_index")
_ADDRESS = re.compile(r"(http://)?[\d.]+:\d+")


def meaning_of(value: Any, name: str = "") -> Any:
    """A value without what differs from cluster to cluster."""
    if isinstance(value, dict):
        return {key: meaning_of(each, key) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return [meaning_of(each, name) for each in value]
    if value is None or isinstance(value, bool):
        return value
    if name in VARY or name.endswith(VARYING_ENDS) or (isinstance(value, str) and _ADDRESS.fullmatch(value)):
        return _kind_of(value)
    return value


def kinds_of(value: Any) -> Any:
    """Only fields, and the kinds of their values: where all else depends on the moment."""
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
    """What was there then, and is gone or means something else now."""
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
        # What is new may stand between what there was.
        rest = iter(now)
        for number, value in enumerate(then):
            if all(any(differences(value, present)) for present in rest):
                yield f"{where}[{number}] is gone; it was {json.dumps(value)}"
                return
    elif then != now and ANY not in (then, now):
        yield f"{where} was {json.dumps(then)}, and is {json.dumps(now)}"


class Told:
    """What one program was told, in order."""

    def __init__(self) -> None:
        self.lines: list[Line] = []

    def __call__(self, what: str, value: Any) -> None:
        """`what` says what was done; the same each time."""
        self.lines.append((what, meaning_of(value)))


def write(path: Path, lines: list[Line]) -> None:
    """One line for each, so that a difference can be read."""
    told = ",\n".join(json.dumps(line, ensure_ascii=False) for line in lines)
    path.write_text(f"[\n{told}\n]\n", "utf-8")


def read(path: Path) -> list[Line]:
    return [(what, value) for what, value in json.loads(path.read_text("utf-8"))]
