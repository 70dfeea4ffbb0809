"""Tests the progress output of the commands."""

from mufakat_server.services.tools.launcher import printing
from mufakat_server.services.tools.launcher.printing import ProgressLine


def test_without_a_terminal_only_long_waits_print_progress(capsys, monkeypatch):
    progress = ProgressLine()
    progress.update("1 of 3 nodes ready", fraction=1 / 3)
    assert "" == capsys.readouterr().out

    monkeypatch.setattr(printing, "PROGRESS_SECONDS", 0.0)
    progress.update("2 of 3 nodes ready", fraction=2 / 3)
    progress.clear()

    assert "2 of 3 nodes ready\n" == capsys.readouterr().out


def test_terminal_shows_a_progress_bar_and_clears_it(capsys, monkeypatch):
    monkeypatch.setenv("TTY_COMPATIBLE", "1")
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    progress = ProgressLine()
    progress.update("[2 of 3] nodes ready", fraction=2 / 3)
    progress.clear()

    shown = capsys.readouterr().out
    assert "━" in shown and "[2 of 3] nodes ready" in shown
    assert shown.endswith("\x1b[2K"), "the next output starts there"
