"""Benchmarks with injected faults: killed or frozen nodes, slow networks, and slow or full disks."""
