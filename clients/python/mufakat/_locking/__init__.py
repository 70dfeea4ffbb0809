"""The parts of `Lock`, and the lock state of a client."""
