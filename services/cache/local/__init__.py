"""Cache state that one node keeps without replication: cached values, blocked reads, and watchers of keys."""
