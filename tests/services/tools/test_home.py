"""Tests how the launcher reads the files in its home folder."""

import pytest

from mufakat_server.services.tools.launcher.errors import ClusterError
from mufakat_server.services.tools.launcher.home import Home


@pytest.mark.parametrize("text", ["", '{"format": 2', "[]", '{"format": 99}'])
def test_the_error_for_a_damaged_cluster_file_names_it(tmp_path, text):
    (tmp_path / "cluster.json").write_text(text)

    with pytest.raises(ClusterError, match=r"cluster\.json cannot be read"):
        Home(tmp_path).cluster()
