"""Runs the Lua scripts that clients send."""
