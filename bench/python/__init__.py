"""The client programs of `make bench-python`. Each runs in its own process, with the library of any checkout."""
