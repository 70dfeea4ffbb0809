"""Checks the developer's repository, makes the release commit in a clone, and brings the result back.

Only `deliver` changes the developer's repository.
"""

import shutil
import time
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from release import numbering
from release.commands import ReleaseError, run, try_run

#: The settings for the author and the signatures. A clone does not inherit them from its origin.
COPIED_SETTINGS = ("user.name", "user.email", "user.signingkey", "gpg.format", "commit.gpgsign", "tag.gpgsign")
#: The gate skips some tests unless the host has one program of each of these groups.
TOOLS = (
    ("chromium-headless-shell", "chromium"), ("haproxy",), ("helm", "micromamba"), ("kubectl",), ("nginx",),
    ("prometheus-redis-exporter",), ("promtool",), ("redis-server",),
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class Plan:
    """A release that has passed the first checks."""

    root: Path
    version: str
    #: A rehearsal has all checks, but leaves no commit or tag.
    is_rehearsal: bool
    #: Empty if HEAD is detached.
    branch: str
    #: The parent of the release commit.
    parent: str

    @property
    def name(self) -> str:
        """Names the output folder and the image, so that nobody mistakes a rehearsal for a release."""
        return f"{self.version}-rehearsal" if self.is_rehearsal else self.version

    @property
    def tag(self) -> str:
        return numbering.tag_of(self.version)

    @property
    def output(self) -> Path:
        return self.root / "dist" / self.name


def plan_release(root: Path, version: str, *, is_rehearsal: bool) -> Plan:
    """Checks the version and the repository. Raises ReleaseError if they do not allow a release."""
    if not (root / ".git").exists():
        raise ReleaseError(f"{root} is not a git clone. A release is made from a commit.")
    numbering.check_version(version, numbering.last_release(root, run("git", "tag", cwd=root).split()))
    if changes := run("git", "status", "--porcelain", "--untracked-files=all", cwd=root):
        raise ReleaseError(f"The working tree has changes. Commit or remove them first:\n{changes}")
    numbering.check_changelog(root)
    if not try_run("git", "var", "GIT_COMMITTER_IDENT", cwd=root):
        raise ReleaseError("The release commit needs an author. Set user.name and user.email with `git config`.")
    plan = Plan(root, version, is_rehearsal, *_position(root))
    if not is_rehearsal and not plan.branch:
        raise ReleaseError("HEAD is detached. Switch to the branch that should get the release commit.")
    if not is_rehearsal and plan.output.exists():
        raise ReleaseError(f"{plan.output} already exists. Move or delete it first.")
    if missing := [" or ".join(names) for names in TOOLS if not any(map(shutil.which, names))]:
        raise ReleaseError(f"The tests need these programs: {', '.join(missing)}. Install them first.")
    return plan


def commit_release(plan: Plan, clone: Path) -> str:
    """Clones the repository into `clone`, and commits and tags the release there. Returns the commit."""
    run("git", "clone", "--quiet", "--no-checkout", plan.root, clone, cwd=plan.root)
    run("git", "checkout", "--quiet", "--detach", plan.parent, cwd=clone)
    for setting in COPIED_SETTINGS:
        if value := try_run("git", "config", "--get", setting, cwd=plan.root):
            run("git", "config", setting, value, cwd=clone)
    # The commit time identifies the release commit, so it must differ from the time of the parent.
    parent_seconds = int(run("git", "log", "-1", "--no-show-signature", "--format=%ct", cwd=clone))
    seconds = max(int(time.time()), parent_seconds + 1)
    numbering.write_version(clone, plan.version, seconds)
    message = f"Release {plan.version}"
    run("git", "commit", "--quiet", "--all", "--message", message, cwd=clone, GIT_COMMITTER_DATE=f"@{seconds} +0000")
    run("git", "tag", "--annotate", "--message", message, plan.tag, cwd=clone)
    return run("git", "rev-parse", "HEAD", cwd=clone)


def deliver(plan: Plan, clone: Path, artifacts: Path) -> None:
    """Creates the output folder. For a real release, also adds the commit and the tag. Does all or nothing."""
    if not plan.is_rehearsal and _position(plan.root) != (plan.branch, plan.parent):
        raise ReleaseError(f"HEAD has moved since the release began at {plan.parent[:9]} on {plan.branch}.")
    plan.output.parent.mkdir(exist_ok=True)
    # Copy next to the destination first, because a rename is atomic only within one file system.
    with TemporaryDirectory(prefix=".partial-", dir=plan.output.parent) as partial, ExitStack() as undo:
        copy = Path(shutil.copytree(artifacts, Path(partial) / "new"))
        if plan.is_rehearsal and plan.output.exists():
            plan.output.rename(Path(partial) / "old")
        copy.rename(plan.output)
        undo.callback(shutil.rmtree, plan.output)
        if not plan.is_rehearsal:
            ref = f"refs/tags/{plan.tag}"
            run("git", "fetch", "--quiet", "--no-tags", clone, ref, cwd=plan.root)
            # The empty old value makes git refuse a tag that was created in the meantime.
            run("git", "update-ref", ref, run("git", "rev-parse", ref, cwd=clone), "", cwd=plan.root)
            undo.callback(run, "git", "update-ref", "-d", ref, cwd=plan.root)
            # This step is last, because it needs no undo: git changes nothing if it would overwrite an edited file.
            run("git", "merge", "--quiet", "--ff-only", "--no-autostash", f"{ref}^{{commit}}", cwd=plan.root)
        undo.pop_all()


def _position(root: Path) -> tuple[str, str]:
    """Returns the current branch and commit."""
    return run("git", "branch", "--show-current", cwd=root), run("git", "rev-parse", "HEAD", cwd=root)
