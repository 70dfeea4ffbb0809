"""Stores a node's write-ahead log and snapshots on disk. DESIGN.md explains the format and the design."""

from .errors import (
    CorruptLog,
    CorruptPayloads,
    CorruptSnapshot,
    CorruptStorage,
    DataDirectoryGone,
    DataDirectoryInUse,
    DiskFull,
    RecoveryUnfinished,
    RejectedChunk,
    StorageError,
    UnknownFormat,
    WrongCluster,
)
from .reading import Recovered
from .snapshot_file import SnapshotReader
from .storage import Storage, open_storage

__all__ = [
    "CorruptLog",
    "CorruptPayloads",
    "CorruptSnapshot",
    "CorruptStorage",
    "DataDirectoryGone",
    "DataDirectoryInUse",
    "DiskFull",
    "Recovered",
    "RecoveryUnfinished",
    "RejectedChunk",
    "SnapshotReader",
    "Storage",
    "StorageError",
    "UnknownFormat",
    "WrongCluster",
    "open_storage",
]
