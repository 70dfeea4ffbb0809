"""The Redis commands about a connection or the server."""
