"""The state that a client keeps between its commands: replies, transactions, tracked keys and waits."""
