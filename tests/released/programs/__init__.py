"""Backward compatibility tests: client programs written against the last release, with the results that they got.

    e756e411/
        api/locks.py      uses the lock features of this release
        api/locks.json    the results that the program got from the release
        lists.json        the release's public interface: requests, Python names, commands, settings, compose files

`test_programs` runs the programs against the current version, mostly in a simulation, and expects the same results.
New fields are ignored. `corrected` lists the intentional differences.

Between releases, do not change the behaviour of a program: it represents code that users have. Programs for newer
features go in `unreleased/`, which has the same layout. After a release:

1. Add its commit to `tests.released.RELEASES`, and rename the directory after that commit.
2. Move the programs of `unreleased/` into it, with their entries of `PROGRAMS` and `UNUSED`. Delete the calls that
   the manual no longer shows.
3. Make the imports between programs relative, because a commit that begins with a digit is no Python name.
4. Take the upgrade steps of the changelog in the programs that need them, and empty the list in `corrected`.
5. Record the results with a checkout of the release::

    python -m tests.released.programs.record COMMIT CHECKOUT
"""
