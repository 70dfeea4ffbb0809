"""The replicated state of the queues: log commands, the state machine and its data structures."""
