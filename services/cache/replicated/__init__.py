"""The replicated state of the cache: its commands, its state machine and the tables of the state machine."""
