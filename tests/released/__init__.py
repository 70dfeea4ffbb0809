"""Tests that the programs and the data of each release keep working."""

RELEASES = ("fc3f489", "a6f0564", "34a1b20", "b5d9ecf4", "8ce8e026")
#: `make test` opens only the data of this release.
NEWEST = RELEASES[-1]


def since(release: str) -> tuple[str, ...]:
    """Returns this release and all later ones."""
    return RELEASES[RELEASES.index(release) :]
