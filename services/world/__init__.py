"""The earlier place of `services.simulation`."""
