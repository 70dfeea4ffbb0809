"""The three services, the protocols in front of them, the node that hosts them, and the tools outside a node."""
