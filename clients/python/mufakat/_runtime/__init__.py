"""Clocks, tasks and threads, which behave alike under asyncio, gevent and a fork."""
