"""Deterministic simulation: real nodes run in one process, with virtual time, a simulated network and disks."""
