"""Logs, metrics and their recent history."""
