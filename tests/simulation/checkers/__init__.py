"""The checks of the clients' histories and of whole nodes. `tests.simulation.invariants` has Raft's invariants."""
