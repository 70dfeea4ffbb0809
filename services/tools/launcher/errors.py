"""Defines the errors of the cluster commands, and formats OS errors for users.

Most error classes come from `mufakat_cli.errors`. Each has an exit code:

    ClusterError            exit 1: the command failed
        AccessDenied        exit 1: a node rejects the command's token or its TLS settings
        UsageError          exit 2: invalid arguments, for example an unknown node
        Conflict            exit 3: a port in use, another cluster, a partly running cluster
        NoCluster           exit 4: no cluster is up

A message states in one or two sentences what is wrong and what to do. Any function in this package may raise these
errors, which end the command. Docstrings do not list all of them.
"""

import errno
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from mufakat_cli.errors import BadUsage as UsageError
from mufakat_cli.errors import CommandFailed as ClusterError
from mufakat_cli.errors import Conflict, NoCluster

__all__ = [
    "AccessDenied", "ClusterError", "Conflict", "NoCluster", "UsageError",
    "as_usage_error", "format_os_error", "reason", "tls_reason", "unreadable",
]  # fmt: skip

#: Advice for the user, by errno.
_ADVICE = {
    errno.EACCES: "Run the command as the user who owns it, or choose another folder with MUFAKAT_HOME",
    errno.EPERM: "It is protected or belongs to another user (see `ls -ld`, `lsattr`)",
    errno.EROFS: "Make the file system writable, or choose another folder with MUFAKAT_HOME",
    errno.ENOSPC: "Free some space, then try again",
    errno.EDQUOT: "Free some space, then try again",
    errno.ENOTDIR: "A part of that path is a file; set MUFAKAT_HOME to a folder",
    errno.EISDIR: "A file is expected there, but it is a folder",
    errno.EEXIST: "It is not a folder, or it is a broken link; move it away",
    errno.ENOTEMPTY: "A file was created there in the meantime; try again",
    errno.EMFILE: "Raise the limit of open files (`ulimit -n`)",
    errno.ENFILE: "Raise the limit of open files (`ulimit -n`)",
    errno.EIO: "Check the disk for errors (`dmesg`)",
}


class AccessDenied(ClusterError):
    """A retry with the same credentials would fail too."""


@contextmanager
def as_usage_error(kind: type[ValueError], prefix: str = "") -> Iterator[None]:
    """Reports an error of a parser or of the settings as a UsageError."""
    try:
        yield
    except kind as error:
        raise UsageError(f"{prefix}{error}.") from error


def format_os_error(error: OSError) -> str:
    """Formats an OS error as one or two sentences with the file, the error and advice."""
    if isinstance(error, TimeoutError) and error.errno is None:
        return f"{error}."
    file = f"{error.filename}: " if error.filename else ""
    what = error.strerror or str(error) or type(error).__name__
    advice = _ADVICE.get(error.errno or 0)
    return f"{file}{what}." + (f" {advice}." if advice else "")


def unreadable(error: OSError, path: Path) -> str:
    """Returns "FILE cannot be read: REASON". Uses `path` if the error names no file."""
    return f"{error.filename or path} cannot be read: {reason(error)}"


def reason(error: Exception) -> str:
    """Returns the reason for a disk or connection error, without the file name."""
    cause = error.__cause__ if isinstance(error.__cause__, OSError) else error
    if problem := tls_reason(cause):
        return problem
    return (cause.strerror or repr(cause)).lower() if isinstance(cause, OSError) else str(error)


def tls_reason(error: Exception) -> str:
    """Returns the cause and the fix of a failed TLS handshake, or an empty string for any other error."""
    if not isinstance(error, ssl.SSLError):
        return ""
    # Imported lazily, so that the commands start fast.
    from mufakat._connection.link import tls_problem

    return tls_problem(error)
