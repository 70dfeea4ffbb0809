"""The parts of `mufakat.testing`."""
