"""The scaling laws: ten times as many queues, consumers, locks or watches must cost about the same.

Each dimension runs the same work at two sizes, on three simulated nodes with all their timers. The counts are exact,
so nothing is timed. `python -m tests.simulation.scaling` prints the table.
"""
