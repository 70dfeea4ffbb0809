"""Decides which message is delivered next, and when."""
