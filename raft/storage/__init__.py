"""What a node keeps on disk: the write-ahead log and the snapshots. DESIGN.md tells the format and its reasons."""

from mufakat_server.raft.storage.errors import (
    CorruptLog,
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
from mufakat_server.raft.storage.reading import Recovered
from mufakat_server.raft.storage.snapshot_file import SnapshotReader
from mufakat_server.raft.storage.storage import Storage, open_storage

__all__ = [
    "CorruptLog",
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
