"""The wire format of Redis (RESP): commands, their arguments, replies and errors."""
