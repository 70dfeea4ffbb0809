"""The operations of `mufakat bench` for each service, with their checks and their cleanup."""
