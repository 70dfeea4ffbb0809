"""Programs that use the HTTP API and the stream."""
