"""Errors of the storage package.

Any disk operation can also raise `OSError`, with the file name set. An `OSError` from a write or sync is fatal.
After a failed fsync the content of the disk is unknown (Rebello et al., ATC'20), so nothing is retried or written.
"""


class NoDirectorySync(OSError):
    """The file system cannot sync a directory, so a power loss may undo the creation or the rename of a file."""


class StorageError(Exception):
    """Base class of the other errors that this package defines."""


class DataDirectoryInUse(StorageError):
    """Another process has this data directory open."""


class DataDirectoryGone(StorageError):
    """The data directory was deleted or replaced while this process had it open."""


class RecoveryUnfinished(StorageError):
    """`mufakat recover` moved the old data directory away, but was interrupted before the new one was in place.
    The node must not start: it would find no data and create a new Raft group."""


class DiskFull(StorageError):
    """The disk has no space for this write. Earlier data is still durable, and the write may be retried."""


class OutOfResources(StorageError):
    """The process lacks the file descriptors or the memory to open a file. The file may be intact."""


class CorruptStorage(StorageError):
    """A file is damaged in a way that a power loss cannot explain. The node may have lost data, so it must not
    vote, lead or serve. `path` and `offset` locate the damage."""

    def __init__(self, path: str, offset: int, problem: str) -> None:
        super().__init__(f"{path}: damaged at byte {offset}: {problem}")
        self.path = path
        self.offset = offset
        self.problem = problem


class CorruptLog(CorruptStorage):
    """A segment of the log is damaged or missing."""


class CorruptSnapshot(CorruptStorage):
    """A snapshot file is damaged or missing, and nothing else on disk can replace it."""


class CorruptPayloads(CorruptStorage):
    """A payload file is damaged, or a payload that a snapshot lists is missing."""


class UnknownFormat(StorageError):
    """The file was written by a newer version of this software."""


class RejectedChunk(StorageError):
    """A snapshot chunk was not accepted. The sender must resume the transfer at `expected_offset`."""

    def __init__(self, problem: str, *, expected_offset: int) -> None:
        super().__init__(problem)
        self.expected_offset = expected_offset


class WrongCluster(StorageError):
    """The data directory belongs to a different cluster than the settings specify. `advice` describes the fix."""

    def __init__(self, problem: str, advice: str) -> None:
        super().__init__(problem)
        self.advice = advice
