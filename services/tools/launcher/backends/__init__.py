"""Runs the nodes as local processes or as containers."""
