"""The earlier place of the simulated world, from which programs import it."""

from mufakat_server.services.simulation.world import World, WorldFailed, mufakat_world

__all__ = ["World", "WorldFailed", "mufakat_world"]
