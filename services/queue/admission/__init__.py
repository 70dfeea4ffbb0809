"""Decides whether a queue accepts a new message: capacity limits and deduplication."""
