"""The table of all operations, and the operations that every node has: status, metrics, members and backups."""
