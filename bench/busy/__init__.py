"""Measures how Mufakat and etcd behave on a host that pauses, starves or kills their processes."""
