"""Runs nested batches and kept jobs on whole nodes with faults, and checks what the clients have seen.

This workload is separate from the ordinary seeds, because the seeds of the planted bugs depend on their choices.
"""
