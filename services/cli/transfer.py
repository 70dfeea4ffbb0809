"""Declares the commands `import` and `export`. They load `services.tools.transfer` lazily, because that is slow."""

from pathlib import Path

import click

from mufakat_cli.connection import Cluster, with_cluster
from mufakat_server.services.tools.transfer.gaps import KINDS


@click.command("import")
@click.argument("source")
@click.option("--dry-run", "is_dry", is_flag=True, help="Only print the report.")
@click.option("--configure", is_flag=True, help="Apply the settings that the report proposes.")
@click.option("--replace", is_flag=True, help="Overwrite keys that have another value in the cluster.")
@click.option("--skip-unsupported", is_flag=True, help="Go on without the data that cannot be stored.")
@click.option(
    "--accept",
    "accepted",
    type=click.Choice(KINDS),
    multiple=True,
    help="Go on although data may be missing for this reason, which the error names. Can be repeated.",
)
@click.option("--source-ca", metavar="FILE", help="CA certificates for rediss://. Default: those of the system.")
@click.option("--source-cert", metavar="FILE", help="Client certificate, if the rediss:// server requires one.")
@click.option("--source-key", metavar="FILE", help="Key of the client certificate, if it is in a separate file.")
@with_cluster
def import_command(
    cluster: Cluster,
    source: str,
    source_ca: str | None,
    source_cert: str | None,
    source_key: str | None,
    accepted: tuple[str, ...],
    **flags: bool,
) -> None:
    """Copy all keys of a Redis server or an RDB file into the cache.

    SOURCE is redis://HOST:PORT, rediss://HOST:PORT or a file, which may be compressed with gzip. The password of a
    server comes from the URL or from REDISCLI_AUTH. The source is only read. Stop its writers first.

    The command prints a report, and writes nothing unless all data fits. After the copy, it compares both sides.
    It fails if data may be missing, unless --skip-unsupported or --accept allows that gap. To resume an interrupted
    import, repeat the command.
    """
    from mufakat_server.services.tools.transfer.importing import Options, import_keys
    from mufakat_server.services.tools.transfer.sources import Certificates, open_source
    from mufakat_server.services.tools.transfer.target import Target

    certificates = Certificates(source_ca, source_cert, source_key)
    import_keys(open_source(source, certificates), Target(cluster), Options(accepted=accepted, **flags))


@click.command("export")
@click.argument("file", type=click.Path(path_type=Path))
@click.option(
    "--for",
    "server",
    type=click.Choice(["redis", "valkey", "old-redis"]),
    default="redis",
    show_default=True,
    help="The server that will load FILE. Redis and Valkey differ in the expiry of hash fields. old-redis is Redis 5 "
    "to 7.0, and omits the lag of stream groups, the active time of their consumers, and the expiry of hash fields.",
)
@click.option(
    "--stream-encoding",
    type=click.Choice(["old", "new"]),
    help="new is for Redis 8.8, Valkey 9.1 and later. It matters only for a few lengths of stream values, and the "
    "command warns about those. Default: new with --for valkey, otherwise old.",
)
@with_cluster
def export_command(cluster: Cluster, file: Path, server: str, stream_encoding: str | None) -> None:
    """Write all keys of the cache to FILE, in the RDB format of Redis.

    FILE shows one moment, and has every write that was acknowledged before the command began. An existing FILE is
    replaced only after the new one is complete.

    RDB has no JSON types and no tags. To move data between Mufakat clusters, use `mufakat backup` and
    `mufakat restore`.
    """
    from mufakat_server.services.tools.transfer.exporting import export_keys
    from mufakat_server.services.tools.transfer.target import Target

    export_keys(Target(cluster), file, server, stream_encoding)


COMMANDS = (import_command, export_command)
