"""The tasks that propose entries while this node is the leader."""
