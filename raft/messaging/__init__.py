"""The messages between replicas that the core does not handle, and the interface of the transport."""
