"""Transports messages between the nodes of a Raft group."""
