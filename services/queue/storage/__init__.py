"""Stores the messages and their payloads, and converts the state to snapshots and back."""
