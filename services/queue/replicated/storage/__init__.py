"""The store, which keeps all queues and messages consistent."""
