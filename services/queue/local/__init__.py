"""Queue state and tasks that are local to one node, such as waiting consumers. Nothing here is replicated."""
