"""Benchmarks of individual costs: memory, startup, snapshots, cache coherence, idle streams, the Python library."""
