"""The state of one queue, and the data structures that order and find messages."""
