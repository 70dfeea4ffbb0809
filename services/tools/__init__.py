"""The work of the `mufakat` commands that run outside a node."""
