"""The `mufakat completion` command, which prints a shell completion script."""

import click
from click.shell_completion import get_completion_class

from .advice import installation

SHELLS = ("bash", "zsh", "fish", "powershell")


@click.command("completion")
@click.argument("shell", type=click.Choice(SHELLS))
def command(shell: str) -> None:
    """Print the completion script for a shell. To load it when the shell starts:

    \b
      bash        echo 'eval "$(mufakat completion bash)"' >> ~/.bashrc
      zsh         echo 'eval "$(mufakat completion zsh)"' >> ~/.zshrc
      fish        mufakat completion fish > ~/.config/fish/completions/mufakat.fish
      PowerShell  Add-Content $PROFILE 'mufakat completion powershell | Out-String | Invoke-Expression'
    """
    kind = get_completion_class(shell)
    if kind is None:
        upgrade = installation("--upgrade", "click")
        raise click.ClickException(f"Your version of click does not support {shell}: {upgrade}")
    # The script gets its suggestions by running `mufakat`, so it completes all subcommands, not just `command`.
    click.echo(kind(command, {}, "mufakat", "_MUFAKAT_COMPLETE").source())
