"""Finds the nodes, connects to them and retries calls."""
