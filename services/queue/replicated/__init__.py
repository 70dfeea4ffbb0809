"""The state machine of the queues. `docs/internals/design.md` shows the layers of its folders."""
