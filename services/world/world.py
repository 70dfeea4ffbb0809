"""Re-exports the simulated world under its former import path."""

from mufakat_server.services.simulation.world import World, WorldFailed, mufakat_world

__all__ = ["World", "WorldFailed", "mufakat_world"]
