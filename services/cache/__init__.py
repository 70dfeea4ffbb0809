"""The cache service: a replicated key-value store with MESI coherence between the nodes."""

#: The Raft group that hosts this service.
GROUP = "cache"
