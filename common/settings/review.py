"""Finds settings that are valid, but probably do not do what the operator meant. No message includes a secret."""

import os
import re
from collections.abc import Collection, Iterator, Mapping
from difflib import get_close_matches

from ..system.memory import PROCESS_BYTES
from .config import SETTINGS, Settings
from .parsers import JOINED_PROBLEM, JOINED_SETTING, SettingsError
from .variable_names import SIMILARITY_MIN, VARIABLE_PREFIX

_SHORT_NAMES = [setting.variable.removeprefix(VARIABLE_PREFIX) for setting in SETTINGS]
#: Names such as LOG_LEVEL in the environment often belong to other programs. Only these are worth a warning there,
#: because a node without them is unprotected or stores its data elsewhere.
_IMPORTANT_NAMES = ("AUTH_TOKENS", "AUTH_TOKENS_FILE", "CLUSTER_SECRET", "TLS_CERT", "PEER_TLS_CERT", "DATA_DIR")
_VARIABLE = re.compile(r"\$[{(A-Za-z_]|%\w+%")
_UNITS = {"KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}


def review_names(environ: Mapping[str, str], in_file: Collection[str]) -> Iterator[SettingsError]:
    """Yields a warning for each variable that looks like a setting, but is ignored.

    Args:
        in_file: the variables that come from a settings file.
    """
    for name in environ:
        if name in in_file and not name.startswith(VARIABLE_PREFIX):
            for near in get_close_matches(name.upper(), _SHORT_NAMES, n=1, cutoff=SIMILARITY_MIN):
                yield SettingsError(name, f"is ignored; perhaps you mean {VARIABLE_PREFIX}{near}")
        elif name.upper() in _IMPORTANT_NAMES and not environ.get(VARIABLE_PREFIX + name.upper()):
            yield SettingsError(name, f"is ignored; perhaps you mean {VARIABLE_PREFIX}{name.upper()}")


def review_values(settings: Settings, in_file: Collection[str]) -> Iterator[SettingsError]:
    """Yields warnings about paths that are used literally, and about a file that fails to enable authentication."""
    for name in ("MUFAKAT_AUTH_TOKENS", "MUFAKAT_TOKEN"):
        if name in in_file and not (settings.auth_tokens or settings.auth_tokens_file):
            yield SettingsError(name, "authentication is off, because MUFAKAT_AUTH_TOKENS has no tokens")
    for variable, secret in settings.cluster_secrets.items():
        if JOINED_SETTING.search(secret):
            yield SettingsError(variable, JOINED_PROBLEM)
    paths = {"MUFAKAT_DATA_DIR": settings.data_dir, "MUFAKAT_LOG_FILE": settings.log_file}
    # The default audit file begins with one of the other paths, so it would repeat their warning.
    if not settings.audit_file.startswith(settings.log_file or settings.data_dir):
        paths["MUFAKAT_AUDIT_FILE"] = settings.audit_file
    for variable, path in paths.items():
        if problem := _problem_of(path):
            yield SettingsError(variable, problem)


def review_memory_limit(limit_bytes: int) -> Iterator[SettingsError]:
    """Yields a warning if no node fits into the limit. It suggests the smallest unit with which a node would fit."""
    if 0 < limit_bytes < PROCESS_BYTES:
        unit = next(name for name, size in _UNITS.items() if limit_bytes * size >= PROCESS_BYTES)
        yield SettingsError(
            "MUFAKAT_MEMORY_LIMIT_BYTES",
            f"the unit is bytes, and an empty node needs about {PROCESS_BYTES >> 20} MiB, so this node can "
            f"store almost no data. If you mean {limit_bytes} {unit}, write {limit_bytes * _UNITS[unit]}",
        )


def _problem_of(path: str) -> str:
    if JOINED_SETTING.search(path):
        return JOINED_PROBLEM
    advice = "To change that, stop the node, move its files, and write their absolute path"
    if path.startswith("~"):
        return f"`~` is the literal name of a folder in {os.getcwd()}, not a home directory. {advice}"
    if _VARIABLE.search(path) or path.startswith(("'", '"')):
        return f"quotes and placeholders like $NAME are a literal part of this path. {advice}"
    return ""
