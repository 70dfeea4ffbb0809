"""The sections of `make bench`. Each module has a function `measure` that adds its measurements to a `Section`."""
