"""Shows the entries of a Raft log to people."""
