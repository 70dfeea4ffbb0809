"""The queue service: message queues that are replicated with Raft."""

#: Name of the Raft group that runs this service.
GROUP = "queue"
