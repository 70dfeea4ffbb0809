"""Declares the commands `config show`, `config set` and `certs`."""

from pathlib import Path

import click

from mufakat_cli.advice import assignment, installation
from mufakat_server.common.settings.parsers import parse_host, parse_node_id
from mufakat_server.services.tools.launcher.commands.configuring import set_settings, show_settings
from mufakat_server.services.tools.launcher.commands.up_and_down import LauncherContext
from mufakat_server.services.tools.launcher.errors import ClusterError, as_usage_error
from mufakat_server.services.tools.launcher.printing import echo
from mufakat_server.services.tools.launcher.topology import TOPOLOGIES

#: Validity of a node certificate. Browsers reject certificates that are valid for much longer.
DAYS_DEFAULT, DAYS_MAX = 365, 825
#: The certificate file for each TLS setting.
SETTINGS = {
    "MUFAKAT_TLS_CERT": "{node}.pem",
    "MUFAKAT_TLS_KEY": "{node}.key",
    "MUFAKAT_TLS_CA": "ca.pem",
    "MUFAKAT_PEER_TLS_CERT": "{node}.pem",
    "MUFAKAT_PEER_TLS_KEY": "{node}.key",
    "MUFAKAT_PEER_TLS_CA": "ca.pem",
}


@click.group("config")
def config_group() -> None:
    """Show and change the settings that apply to all nodes of the cluster."""


@config_group.command("show")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def show_command(as_json: bool) -> None:
    """Show each setting with its value and source. Secrets are not shown."""
    echo(show_settings(LauncherContext.from_environ(), as_json=as_json))


@config_group.command("set")
@click.argument("assignment", nargs=-1, required=True, metavar="VARIABLE=VALUE...")
def set_command(assignment: tuple[str, ...]) -> None:
    """Change settings. `mufakat restart` applies most of them to a running cluster.

    Give VARIABLE=VALUE, or VARIABLE alone to take the value from the environment, which keeps secrets out of the
    process list. An empty value restores the default.
    """
    set_settings(LauncherContext.from_environ(), assignment)


@click.command("certs")
@click.argument("nodes", metavar="[NODE[=HOST,...]]...", nargs=-1)
@click.option(
    "--folder", type=click.Path(path_type=Path), help="Output folder. Default: `certs` in the cluster's folder."
)
@click.option(
    "--days", type=click.IntRange(1, DAYS_MAX), default=DAYS_DEFAULT, show_default=True, help="Validity in days."
)
@click.option("--use", "is_used", is_flag=True, help="Use them in the local cluster from its next start.")
def certs_command(nodes: tuple[str, ...], folder: Path | None, days: int, is_used: bool) -> None:
    """Create a private certificate authority (CA) and a TLS certificate for each node.

    NODE is a node id, optionally with the node's host names and addresses: node1=10.0.0.1,db1.example.org. The
    default is the initial nodes of `mufakat up` and those added so far. An existing CA is reused. To renew the
    certificates, repeat all arguments.
    """
    try:
        from mufakat_server.services.tools.launcher.commands.certificates import REPLACING_ADVICE, make_certificates
    except ImportError as error:
        raise ClusterError(
            f"Creating certificates requires the package `cryptography`: {installation('cryptography')}"
        ) from error
    context = LauncherContext.from_environ()
    cluster = context.home.cluster()
    known = [*(each.nodes for each in TOPOLOGIES.values()), *(cluster.added.values() if cluster else ())]
    named = dict(map(_node, nodes)) or {node.id: () for each in known for node in each}
    target = (folder or context.home.root / "certs").absolute()
    if folder is None:
        context.home.create()
    ca_end = make_certificates(target, named, days, for_containers=folder is None and context.home.is_private())
    validity = f"for {days} days."
    if ca_end:
        validity = f"only until {ca_end:%Y-%m-%d}, when the CA expires. {REPLACING_ADVICE}"
    echo(f"Created certificates for {', '.join(named)} in {target}. They are valid {validity}")
    settings = [f"{name}={target / file}" for name, file in SETTINGS.items()]
    if is_used:
        set_settings(context, settings)
    else:
        echo("\n".join(["", "Nodes use them with these settings:", "", *settings]))
    trusting = assignment("MUFAKAT_TLS_CA", str(target / "ca.pem"))
    echo(f"\nClients reach the nodes at https://, and trust them with\n\n{trusting}\n")
    echo(f"Keep {target / 'ca.key'} secret: anyone who has it can impersonate any node.")


def _node(text: str) -> tuple[str, tuple[str, ...]]:
    id, _, hosts = text.partition("=")
    with as_usage_error(ValueError):
        return parse_node_id(id), tuple(parse_host(each) for each in hosts.split(",") if each)


COMMANDS = (config_group, certs_command)
