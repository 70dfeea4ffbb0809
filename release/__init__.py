"""Builds, tests and tags a release (`make release`). .github/CONTRIBUTING.md describes its use.

    steps           the order of the work
    numbering       the version number, and the files that state it
    repository      the temporary clone, and the only changes to the developer's repository
    packages        source archives and wheels
    image           the container image
    cluster         starts a cluster from an artifact and checks it, with `client_program`
    checks          the tests that a release must pass
    licences        the list of dependencies
    report          progress, checksums and the summary
    commands        runs other programs, and stops them after an interruption

Installations use the rest of this folder:

    requirements/       the lock files
    build_hook          adds the `.pth` file to the server's wheel
    editable_finder     finds the clone for an editable installation
"""
