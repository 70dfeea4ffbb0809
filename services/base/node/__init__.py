"""The parts of a node that all services use: its context, its environment and its background checks."""
