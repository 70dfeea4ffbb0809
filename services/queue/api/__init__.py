"""The HTTP API of the queues: operations, request bodies, responses and listings."""
