"""Implements the Redis commands. Importing this package registers them in `services.protocols.redis.table`."""

from importlib import import_module
from pkgutil import walk_packages

for _module in walk_packages(__path__, f"{__name__}."):
    import_module(_module.name)
