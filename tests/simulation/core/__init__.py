"""The core simulation: the product's Raft driver and core, without asyncio, sockets, files or services."""
