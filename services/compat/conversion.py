"""Declares what the upgrade from log version 0 does with each attribute of a state object.

The upgrade runs inside one log entry. So it moves whole tables to the new object, and does not copy their items.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Conversion:
    """Lists every attribute of one class of the current rules exactly once. A test fails if one is missing."""

    #: The state of version 0. The new object takes these values as they are.
    moved: tuple[str, ...] = ()
    #: The new object gets its own value, from its constructor or from `hand_over`.
    replaced: tuple[str, ...] = ()
    #: The state of later features, which version 0 must never change. The new object keeps its initial value.
    unused: tuple[str, ...] = ()

    def move(self, source: object, target: object) -> None:
        """Gives the `moved` attributes to `target`. Both objects then share them, so stop using `source`."""
        for name in self.moved:
            setattr(target, name, getattr(source, name))
