"""Tests that the programs and the data of each release keep working."""

#: `make test` opens only the data of this release.
NEWEST = "8ce8e026"
