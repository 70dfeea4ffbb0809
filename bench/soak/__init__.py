"""The soak test of the queues. It runs longer than the nodes keep idempotency keys and deduplication ids."""
