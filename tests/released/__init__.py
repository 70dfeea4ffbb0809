"""Tests that the programs and the data of each release keep working."""

#: Commits, because a clone may lack the tags. The last four are 0.2.0, 0.3.0, 0.4.0 and 0.5.0.
RELEASES = ("fc3f489", "a6f0564", "34a1b20", "b5d9ecf4", "8ce8e026", "8ea5b5b5", "f60284f9", "eca1a505", "e756e411")
#: `make test` opens only the data of this release.
NEWEST = RELEASES[-1]
#: The release with the log version `FLOOR`. The tests of rolling upgrades run its nodes and its library.
FLOOR_RELEASE = "e756e411"


def since(release: str, *, through: str = NEWEST) -> tuple[str, ...]:
    """Returns a range of releases that includes both ends."""
    return RELEASES[RELEASES.index(release) : RELEASES.index(through) + 1]
