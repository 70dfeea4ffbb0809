"""Runs the commands that work on data directories and backups."""

from pathlib import Path

from click.testing import CliRunner, Result

from mufakat_server.services.cli.main import main


def run(*arguments: str | Path) -> Result:
    return CliRunner().invoke(main, [str(argument) for argument in arguments])


def told(result: Result) -> str:
    """Returns the output as one line. Fails if the command raised an unexpected exception."""
    assert result.exception is None or isinstance(result.exception, SystemExit), result.exc_info
    return " ".join(result.output.split())


def content_of(root: Path) -> dict[str, bytes]:
    return {str(path): path.read_bytes() for path in sorted(root.rglob("*")) if path.is_file()}


def restore(file, data_dir):
    result = run("restore", file, "--data-dir", data_dir, "--cluster", "node1=127.0.0.1:8001")
    assert result.exit_code == 0, told(result)
    return data_dir / "queue"
