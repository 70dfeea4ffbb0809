"""The parts of the blocking API, `mufakat.sync`."""
