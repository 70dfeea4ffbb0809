"""Backward compatibility tests: client programs written against a release, with the results that they got.

    a6f0564/
        locks.py      uses all lock features of this release
        locks.json    the results that the program got from the release
        lists.json    the public interface of the release: requests, Python names, commands, settings, compose files

`test_programs` runs the programs against the current version, mostly in a simulation, and expects the same results.
New fields are ignored. `corrected` lists the intentional differences.

Never change the behaviour of a program: it represents code that users have. Programs for the features since the
newest release go in `unreleased/`. After a release, name that directory after its commit, and add the name to
`tests.released.RELEASES`. Then record the results with a checkout of that release::

    python -m tests.released.programs.record a6f0564 CHECKOUT
"""
