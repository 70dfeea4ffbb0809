"""Implements `mufakat import`: report, copy, compare.

The command keeps no state. It copies only the keys that the cluster lacks, so a second run resumes the first.
"""

import time
from collections.abc import Collection
from contextlib import closing
from dataclasses import dataclass

from mufakat_server.services.cache.databases import name_in
from mufakat_server.services.protocols.redis.rdb.files import Record
from mufakat_server.services.tools.launcher.errors import ClusterError, Conflict
from mufakat_server.services.tools.launcher.printing import echo

from .capacity import Capacity, lru_like, proposal
from .report import differences, omissions, report
from .sources import Source
from .survey import SizeLimits, Survey, records_with_progress, survey
from .target import Target
from .wording import counted
from .writer import Writer


@dataclass(frozen=True, slots=True)
class Options:
    is_dry: bool = False
    configure: bool = False
    replace: bool = False
    skip_unsupported: bool = False
    #: The kinds of gaps that the user accepts.
    accepted: Collection[str] = ()


def import_keys(source: Source, target: Target, options: Options) -> None:
    with closing(Writer(target.redis_endpoints())) as writer:
        limits = _size_limits(writer)
        echo("\n".join([f"Source: {source.name}", *source.notes]))
        before = survey(source, target.snapshot(), limits, "Reading the source")
        current = target.capacity()
        proposed = proposal(current, before.usage, source.policy)
        echo(f"\n{report(before, current, proposed)}")
        _check(before, proposed if options.configure else current, options)
        if lru_like(source.policy) and not proposed.evicts_imported_keys:
            echo(
                f"The source evicts keys ({source.policy}), but a full cluster will reject writes instead. If it "
                f"will hold nothing but cached copies, run `mufakat cache eviction {lru_like(source.policy)}`."
            )
        if options.is_dry:
            echo("The import can start. This was a dry run, so nothing was changed.")
            return
        if options.configure and proposed != current:
            target.configure(proposed)
            echo("The proposed settings are in force.")
        elif proposed.policy != current.policy:
            echo(f"The eviction policy stays {current.policy}. `--configure` sets the proposed one.")
        _copy(source, writer, before)
    _compare(source, target, limits, before, options)


def _compare(source: Source, target: Target, limits: SizeLimits, before: Survey, options: Options) -> None:
    """Users switch over after "All are equal", so any data that was left out or is in doubt prevents that message."""
    started = time.monotonic()
    after = survey(source, target.snapshot(), limits, "Comparing")
    for line in differences(after, with_missing=True):
        echo(line)
    if after.missing or after.different or _skipped(after) > _skipped(before):
        raise ClusterError(
            "The two sides differ, because a program has written to one of them. Stop all writers, then repeat the "
            "command with --replace."
        )
    if source.is_replica:
        # A replica does not know whether it lags, or whether its primary is a replica that is cut off.
        echo("The source is a replica. It was not compared with its primary.")
    compared = f"Compared {counted(after.keys.total())} in {time.monotonic() - started:.0f} s"
    if lines := omissions(after, "Not copied"):
        echo("\n".join(lines))
        if problem := _unaccepted(after, options):
            raise ClusterError(f"The keys were copied. {problem}")
        echo(f"{compared}, without a difference. Data may be missing: read the lines above before you switch over.")
    else:
        echo(f"{compared}. All are equal.")


def _size_limits(writer: Writer) -> SizeLimits:
    values = writer.parameters(b"mufakat-*")
    return SizeLimits(*(int(values[f"mufakat-{name}-bytes-max"]) for name in ("key", "value", "command")))


def _check(found: Survey, capacity: Capacity, options: Options) -> None:
    """Raises an error that names all reasons against the import, if there are any."""
    problems = []
    if not capacity.holds(found.usage):
        problems.append(
            "The data does not fit within the cache's limits. If the nodes have enough RAM, add --configure to set "
            "the proposed limits."
        )
    if found.unsupported and not options.skip_unsupported:
        problems.append("Some data cannot be stored. Add --skip-unsupported to go on without it.")
    if problem := _unaccepted(found, options):
        problems.append(problem)
    if found.different and not options.replace:
        problems.append("Some keys have another value in the cluster. Add --replace to overwrite them.")
    if problems:
        raise Conflict(" ".join([*problems, "Nothing was changed."]))


def _unaccepted(found: Survey, options: Options) -> str:
    """Returns the error message for the gaps that the user has not accepted, or "" if there are none."""
    kinds = dict.fromkeys(each.kind for each in found.gaps if each.kind not in options.accepted)
    flags = " ".join(f"--accept {kind}" for kind in kinds)
    return flags and f"Data may be missing. Follow the advice of the warnings, or add {flags} to go on without it."


def _copy(source: Source, writer: Writer, found: Survey) -> None:
    started, count = time.monotonic(), 0
    for record in records_with_progress(source, "Copying") if found.missing or found.different else ():
        if isinstance(record, Record):
            name = name_in(record.database, record.key)
            if name in found.missing or name in found.different:
                writer.write(record, replace=name in found.different)
                count += 1
    writer.finish()
    echo(f"Copied {counted(count)} in {time.monotonic() - started:.0f} s.")


def _skipped(found: Survey) -> int:
    return sum(map(len, found.unsupported.values()))
