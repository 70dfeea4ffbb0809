"""Keeps the large payloads of a state machine on disk. DESIGN.md explains the design."""
