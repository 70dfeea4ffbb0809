"""Reports the state of a replica to operators."""
