"""Tests how `mufakat repair` changes the members of a group."""

from unittest.mock import Mock

import pytest

from mufakat_cli.reports import GroupReport
from mufakat_server.services.tools.launcher.errors import ClusterError
from mufakat_server.services.tools.launcher.recovery.repair import _replace_groups
from mufakat_server.services.tools.launcher.resolver import Reached

MEMBER = {"id": "n3", "group": "lock"}


def damaged(*groups: str) -> Reached:
    report = Mock(id="n3", refused=dict.fromkeys(groups, "damaged"), initial_members={}, added_nodes={})
    return Reached(Mock(**{"ask.return_value": {"put_aside": {}}}), report)


def helper(**groups: GroupReport) -> Reached:
    return Reached(Mock(), Mock(groups=groups, addresses={"n3": "n3:8000"}))


def test_disk_is_replaced_in_one_request():
    healthy = helper(lock=GroupReport(voters=("n1", "n2"), learners=("n3",)))

    _replace_groups(damaged("lock"), lambda group: healthy)

    assert [call.args[1] for call in healthy.client.ask.call_args_list] == [{"replace": MEMBER}]


def test_nothing_changes_if_the_node_was_removed_from_one_of_its_damaged_groups():
    node = damaged("lock", "cache")
    healthy = helper(lock=GroupReport(voters=("n1", "n2", "n3")), cache=GroupReport(voters=("n1", "n2")))

    with pytest.raises(ClusterError, match="n3 is no member of cache"):
        _replace_groups(node, lambda group: healthy)

    assert (healthy.client.ask.call_count, node.client.ask.call_count) == (0, 0)
