"""What the commands print while somebody waits."""


from mufakat_server.services.launcher import printing
from mufakat_server.services.launcher.printing import ProgressLine


def test_away_from_a_terminal_only_a_long_wait_leaves_a_line(capsys, monkeypatch):
    """What a script writes down is to be worth reading."""
    progress = ProgressLine()
    progress.update("1 of 3 nodes ready", share=1 / 3)
    assert "" == capsys.readouterr().out

    monkeypatch.setattr(printing, "PROGRESS_SECONDS", 0.0)
    progress.update("2 of 3 nodes ready", share=2 / 3)
    progress.clear()

    assert "2 of 3 nodes ready\n" == capsys.readouterr().out


def test_on_a_terminal_a_bar_is_shown_and_removed(capsys, monkeypatch):
    monkeypatch.setenv("TTY_COMPATIBLE", "1")
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    progress = ProgressLine()
    progress.update("[2 of 3] nodes ready", share=2 / 3)
    progress.clear()

    shown = capsys.readouterr().out
    assert "━" in shown and "[2 of 3] nodes ready" in shown
    assert shown.endswith("\x1b[2K"), "the next output starts there"
