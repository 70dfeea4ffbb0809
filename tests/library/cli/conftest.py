import pytest


@pytest.fixture(autouse=True)
def _without_a_local_cluster(monkeypatch, tmp_path_factory):
    """The README runs `make up` before `make test`. The commands must not find that cluster in the checkout."""
    monkeypatch.setenv("MUFAKAT_HOME", str(tmp_path_factory.getbasetemp() / "unused-home"))
