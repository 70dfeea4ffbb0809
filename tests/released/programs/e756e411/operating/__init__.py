"""Scripts that operate a cluster."""
