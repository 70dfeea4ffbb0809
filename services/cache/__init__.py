"""The cache service: a replicated key-value store. Nodes serve local copies, which MESI keeps coherent."""

#: The Raft group that hosts this service.
GROUP = "cache"
