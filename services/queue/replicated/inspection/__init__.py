"""Read-only queries of the replicated state."""
