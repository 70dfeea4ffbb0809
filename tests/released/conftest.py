"""Lets the commands of the released programs fork their nodes, which run the current code."""

from tests.released.programs import forked

forked.IMPORTED += [forked.__name__, "tests.released.forked_nodes"]
