"""The stream protocol, which multiplexes many requests over one WebSocket and responds in any order."""
