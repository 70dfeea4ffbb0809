"""Benchmarks of individual costs: memory, log entries, scripts, snapshots and cache coherence."""
