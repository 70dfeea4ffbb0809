"""Counts and shows the commands of this node's clients."""
