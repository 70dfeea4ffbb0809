"""The protocols through which clients reach the services."""
