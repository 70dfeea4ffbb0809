"""The former location of `services.simulation`, kept for compatibility."""
