"""Reads the logs of the nodes."""
