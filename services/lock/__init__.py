"""The lock service: operations, the replicated state machine (`replicated`), and the state of one node (`local`)."""

#: The Raft group that hosts this service.
GROUP = "lock"
