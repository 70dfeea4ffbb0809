"""Compatibility with the old release `fc3f489`, which wrote version 0 of the log."""
