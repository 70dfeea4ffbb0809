"""Asks running nodes for their state, and waits for changes of it."""
