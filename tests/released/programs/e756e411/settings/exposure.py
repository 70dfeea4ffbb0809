"""Checks the settings of a node that listens on all addresses without tokens, or has a published secret."""

from pathlib import Path

from tests.released.programs.shell import Shell

SETTINGS = Path(__file__).with_suffix(".env")


def program(shell: Shell) -> None:
    allowed = SETTINGS.read_text("utf-8")
    for name, text in {
        "allowed": allowed,
        "default": allowed.replace("MUFAKAT_ALLOW_ANONYMOUS=true\n", ""),
        "own-secret": f"{allowed}MUFAKAT_CLUSTER_SECRET=the-secret-of-this-program-alone\n",
        "published-secret": f"{allowed}MUFAKAT_CLUSTER_SECRET=not-a-secret-set-one-of-your-own\n",
    }.items():
        (shell.folder / f"{name}.env").write_text(text)
        shell(f"serve --check --env-file $folder/{name}.env")
