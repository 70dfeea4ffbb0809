"""Applies the commands that send, deliver and end messages, and decides when a message changes."""
