"""Defines `Parts`, a table with at most one object of each class. It holds the state of a client's connection."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:

    class Parts:
        """The type of a `dict` in which each value is an instance of its key."""

        def __getitem__[Part](self, kind: type[Part], /) -> Part: ...
        def __setitem__[Part](self, kind: type[Part], part: Part, /) -> None: ...
        def __contains__(self, kind: type, /) -> bool: ...
        def get[Part](self, kind: type[Part], /) -> Part | None: ...
        def setdefault[Part](self, kind: type[Part], part: Part, /) -> Part: ...

else:
    # Each acknowledgement looks up a part. A method written in Python would add a call to each lookup.
    Parts = dict
