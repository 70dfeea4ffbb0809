"""The requests that `Queue` and `Client` make to send messages and to empty a queue."""
