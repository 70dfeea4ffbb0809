"""Reads and writes Redis's serialization: RDB files, and the payloads of `DUMP` and `RESTORE`."""
