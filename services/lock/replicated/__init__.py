"""The replicated part of the lock service: commands, the state machine and its tables."""
