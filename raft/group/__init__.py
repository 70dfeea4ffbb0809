"""Changes the members, the leader and the log version of a group."""
