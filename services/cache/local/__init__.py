"""Cache state that one node keeps without replication: cached lines, reads that wait for a value, and watchers."""
