"""The Raft protocol without I/O. This package uses no clock, socket, file, task, logger or global random state."""
