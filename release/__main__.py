"""The command line of the release program."""

import argparse
import signal
import sys
from pathlib import Path

from release.commands import INTERRUPTS, ReleaseError
from release.repository import plan_release
from release.steps import release

ROOT = Path(__file__).parents[1]


def interrupt(*_: object) -> None:
    """Raises KeyboardInterrupt for the first signal only, so that a second Ctrl-C cannot abort the cleanup."""
    for number in INTERRUPTS:
        signal.signal(number, lambda *_: None)
    raise KeyboardInterrupt


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m release", description="Builds, tests and tags a release.")
    parser.add_argument("version", help="MAJOR.MINOR.PATCH, higher than the last release")
    parser.add_argument("--rehearse", action="store_true", help="run all steps, but make no commit or tag")
    parser.add_argument("--check", action="store_true", help="only check the version and the repository")
    arguments = parser.parse_args()
    for number in INTERRUPTS:
        # `nohup` ignores SIGHUP so that a release survives the end of its terminal.
        if number != signal.SIGHUP or signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, interrupt)
    try:
        plan = plan_release(ROOT, arguments.version, is_rehearsal=arguments.rehearse)
        if not arguments.check:
            release(plan)
    except (ReleaseError, OSError) as error:
        # If the cleanup after a failure failed too, the first error is the more important one.
        if isinstance(error.__context__, ReleaseError):
            print(error.__context__, file=sys.stderr)
        print(f"{error}\nNo release was made.", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        print("Interrupted.", file=sys.stderr)
        return 130
    return 0


if __name__ == "__main__":
    sys.exit(main())
