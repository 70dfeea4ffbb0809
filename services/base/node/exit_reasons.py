"""Builds the last log line of a node that ends with an error: a description of the error, and advice.

The description names the affected file. The advice suggests a broken disk only if the errno indicates one.
"""

import errno

from mufakat_server.common.net.aiohttp_members import UnsupportedAiohttp
from mufakat_server.common.net.ports import CONNECTIONS, RESERVE_ADVICE, CannotListen, occupant
from mufakat_server.common.settings.config import SettingsError
from mufakat_server.common.system.runtime import DESCRIPTOR_ERRNOS
from mufakat_server.raft.storage import (
    CorruptStorage,
    DataDirectoryGone,
    DataDirectoryInUse,
    DiskFull,
    RecoveryUnfinished,
    StorageError,
    WrongCluster,
)
from mufakat_server.raft.storage.errors import NoDirectorySync
from mufakat_server.raft.storage.files import DISK_FULL_ERRNOS
from mufakat_server.services.base.replicated.versions import UnknownCommand

#: Exit code (EX_TEMPFAIL) if an address cannot be bound. A restart may succeed, for example if the host is booting.
CANNOT_LISTEN_CODE = 75

#: Advice by errno for a socket that cannot be bound.
_ADDRESS_ADVICE = {
    errno.EADDRINUSE: "another program listens there: stop it, or give the node another port",
    errno.EADDRNOTAVAIL: (
        "this machine has no such address: MUFAKAT_LISTEN_HOST and MUFAKAT_PEER_LISTEN_HOST must be local addresses"
    ),
    errno.EACCES: "the node's user is not allowed to use this port: give the node a port above 1023",
}

#: Errors that indicate a faulty device or a corrupt file system. Some do not exist on every platform.
_BROKEN_DISK_ERRNOS = frozenset(
    getattr(errno, name)
    for name in ("EIO", "ENXIO", "ENODEV", "EREMOTEIO", "EUCLEAN", "EBADMSG", "EILSEQ")
    if hasattr(errno, name)
)

_NOTHING_LOST = "no acknowledged data is lost"
_ANOTHER_FOLDER = "choose another folder with MUFAKAT_DATA_DIR"

#: Advice by errno for file system errors.
_ADVICE = {
    errno.EACCES: (
        f"the node's user has no permission to use it: grant access (chown, chmod), or {_ANOTHER_FOLDER}; then start "
        "the node again"
    ),
    errno.EROFS: (
        f"{_NOTHING_LOST}. The file system is mounted read-only: mount it for writing, or {_ANOTHER_FOLDER}. The "
        "system may have remounted it after a disk error (check dmesg)"
    ),
    errno.ENOTDIR: f"a folder is expected there, but it is a file: move it away, or {_ANOTHER_FOLDER}",
    errno.EISDIR: "a file is expected there, but it is a folder: move it away, then start the node again",
    errno.ENOENT: (
        "it was deleted, or its disk is not mounted. Bring it back, then start the node again. If it is lost, "
        "start the node with an empty folder: it will report how to rejoin the group"
    ),
    errno.ENAMETOOLONG: f"the path is too long for the file system: {_ANOTHER_FOLDER} that has a shorter path",
    errno.ELOOP: f"the path has a loop of symbolic links: correct it, or {_ANOTHER_FOLDER}",
}
_ADVICE[errno.EPERM] = _ADVICE[errno.EACCES]
_ADVICE[errno.EEXIST] = _ADVICE[errno.ENOTDIR]


def describe(error: BaseException) -> str:
    """Formats an error for an operator. An OS error shows its file names, and an unknown error shows its type."""
    text = str(error)
    if isinstance(error, StorageError | SettingsError | UnknownCommand) and text:
        return text
    if isinstance(error, OSError) and error.strerror:
        names = [str(name) for name in (error.filename, error.filename2) if name]
        return f"{' to '.join(names)}: {error.strerror}" if names else error.strerror
    return repr(error)


def advice_for(error: BaseException) -> str:
    if isinstance(error, WrongCluster):
        return error.advice
    if isinstance(error, CorruptStorage):
        return "start the node again: it will report whether it can run without the damaged data"
    if isinstance(error, DataDirectoryInUse):
        return "another process uses this data directory: stop it, or choose another directory"
    if isinstance(error, DataDirectoryGone):
        return "start the node again: it will rejoin the group with an empty directory, or report what to do"
    if isinstance(error, RecoveryUnfinished):
        return "finish the recovery with that command, then start the node"
    if isinstance(error, DiskFull):
        return "free some space, then start the node again"
    if isinstance(error, NoDirectorySync):
        return f"a power failure could lose acknowledged data there: {_ANOTHER_FOLDER}, on a local disk"
    if isinstance(error, OSError):
        return _advice_for_system(error)
    if isinstance(error, SettingsError):
        return "correct the setting, or the file that it names, then start the node again"
    if isinstance(error, UnsupportedAiohttp):
        return "install the version of aiohttp that is in release/requirements/run.txt, or upgrade mufakat-server"
    if isinstance(error, UnknownCommand):
        return (
            f"{_NOTHING_LOST}. Keep this node's data, and start the node with a release that supports it, such as "
            "the release of the other nodes or a newer one"
        )
    return "this is a bug in mufakat: report it with the end of the log, then start the node again"


def _advice_for_system(error: OSError) -> str:
    number = error.errno or 0
    if number in DESCRIPTOR_ERRNOS:
        return (
            f"{_NOTHING_LOST}, and the disk is not the cause: this process or the whole machine ran out of file "
            "descriptors. Raise the limit of open files (ulimit -n, LimitNOFILE, nofile), then start the node again"
        )
    if isinstance(error, CannotListen):
        if number == errno.EADDRINUSE and (connection := CONNECTIONS.get(occupant(error.port))):
            return (
                f"no program listens there. The port is taken by {connection}. Start the node again later. To "
                f"prevent this, give the node ports outside net.ipv4.ip_local_port_range, or {RESERVE_ADVICE}"
            )
        otherwise = "MUFAKAT_LISTEN_HOST and MUFAKAT_PEER_LISTEN_HOST must be addresses of this machine"
        return _ADDRESS_ADVICE.get(number, otherwise)
    if number in DISK_FULL_ERRNOS:
        return f"{_NOTHING_LOST}. Free some space, then start the node again"
    if number in _BROKEN_DISK_ERRNOS:
        return (
            f"{_NOTHING_LOST}. Check the disk for errors (dmesg, SMART), then start the node again: "
            "it reads and checks all of its data"
        )
    if number in _ADVICE:
        return _ADVICE[number]
    return f"{_NOTHING_LOST}. Fix the cause of the error, then start the node again: it checks all of its data"
