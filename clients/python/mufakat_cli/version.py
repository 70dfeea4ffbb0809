"""Derives the version of this software from its git commit.

    1.2.0                                    the commit of a release
    1.2.0.post20261220122745+g6ca47b461      a later commit: the release, the commit time (UTC), the commit hash

A later commit has a higher version, so pip upgrades to it, and `mufakat status` can distinguish nodes of different
commits. The scheme uses no git tags and no commit count, because a shallow clone lacks them.

Code that runs from a clone reports the commit that is checked out now. An installed package reports the version
that was built. Both pyproject.toml files use this module. To build without git, pass the version in:

    MUFAKAT_VERSION=$(python3 clients/python/mufakat_cli/version.py)
"""

import os
import subprocess
import time
from collections.abc import Mapping
from pathlib import Path

#: The latest release. Later commits are post-releases of it. `make release` sets it and `RELEASE_SECONDS`.
RELEASE = "0.5.0"
#: The time of the release's commit, or 0. A hash would not work here: a commit cannot contain its own hash.
RELEASE_SECONDS = 1799460616

#: Environment variable that overrides the version. Used where git is unavailable, as in a container image.
VARIABLE = "MUFAKAT_VERSION"

#: `git archive` replaces this with the commit time and hash (see .gitattributes).
_ARCHIVED = "$Format:%ct %H$"

#: The metadata file of a source distribution.
_PKG_INFO = "PKG-INFO"

COMMIT_LENGTH = 9
GIT_SECONDS_MAX = 5.0

#: `_HERE` is the path of this file within the repository. `CLONE` is the root folder, if this code runs from a clone.
_HERE = "clients/python/mufakat_cli/version.py"
CLONE = Path(__file__).absolute().parent.parent.parent.parent


def running_version(distribution: str, clone: Path = CLONE) -> str:
    """Returns the version of the running code: that of the clone, or else of the installed `distribution`."""
    told = os.environ.get(VARIABLE) or _checked_out(clone)
    if told:
        return told
    from importlib.metadata import PackageNotFoundError, version

    try:
        return version(distribution)
    except PackageNotFoundError:
        return "unknown"


def library_version() -> str:
    """Returns the version of the library that programs import.

    The server package includes a copy of the library, which has the server's version. A separately installed library
    has priority over that copy.
    """
    from importlib.metadata import distributions

    is_bundled = "mufakat_server" in Path(__file__).parts and not any(distributions(name="mufakat"))
    return running_version("mufakat-server" if is_bundled else "mufakat")


def built_version(project: Path = Path()) -> str:
    """Returns the version for a package that is built from the folder `project`."""
    return os.environ.get(VARIABLE) or _packed(project) or _checked_out(CLONE) or _version_of(_ARCHIVED) or RELEASE


def differing(versions: Mapping[str, str]) -> str:
    """Returns a sentence that lists the nodes of each version, or an empty string if all versions are equal."""
    nodes: dict[str, list[str]] = {}
    for node, version in versions.items():
        nodes.setdefault(version, []).append(node)
    told = "; ".join(f"{version} on {', '.join(each)}" for version, each in sorted(nodes.items()))
    return f"The nodes have different releases: {told}." if len(nodes) > 1 else ""


def _checked_out(clone: Path) -> str:
    """Returns the version of the checked-out commit, or an empty string if this is not a clone or git fails."""
    # Check that this is our own repository. The package may be installed inside the clone of another project.
    if not ((clone / ".git").exists() and (clone / _HERE).is_file()):
        return ""
    # Drop the GIT_ variables, because in a git hook they point to another repository.
    environ = {name: text for name, text in os.environ.items() if not name.startswith("GIT_")}
    # Trust the clone even if another user owns it, as in a container that mounts it. Its code is running anyway.
    trust = ("-c", "safe.directory=*")
    command = ("git", "-C", str(clone), *trust, "log", "-1", "--no-show-signature", "--format=%ct %H")
    try:
        told = subprocess.run(command, env=environ, capture_output=True, timeout=GIT_SECONDS_MAX, check=False).stdout
    except (OSError, subprocess.TimeoutExpired):
        return ""
    return _version_of(told.decode("ascii", "replace"))


def _version_of(text: str) -> str:
    """Converts "TIME HASH" of a commit to a version. Returns an empty string for any other text."""
    seconds, _, commit = text.strip().partition(" ")
    if not seconds.isdigit():
        return ""
    if int(seconds) == RELEASE_SECONDS:
        return RELEASE
    made = time.strftime("%Y%m%d%H%M%S", time.gmtime(int(seconds)))
    return f"{RELEASE}.post{made}+g{commit[:COMMIT_LENGTH]}"


def _packed(project: Path) -> str:
    """Returns the version of a source distribution, or an empty string for any other folder."""
    path = project / _PKG_INFO
    if not path.is_file():
        return ""
    fields = (line.partition(": ") for line in path.read_text("utf-8").splitlines())
    return next((text for name, _, text in fields if name == "Version"), "")


if __name__ == "__main__":
    print(built_version())
