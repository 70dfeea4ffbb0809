"""The cache service: a replicated key-value store. The MESI protocol keeps the nodes' local copies coherent."""

#: The Raft group that hosts this service.
GROUP = "cache"
