"""Reads, restores and recovers the data directories of stopped nodes."""
