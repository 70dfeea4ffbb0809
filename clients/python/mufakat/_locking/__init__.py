"""The parts of `Lock`."""
