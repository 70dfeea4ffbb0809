"""Converts the state to snapshots and back, and lets the node move payloads to disk."""
