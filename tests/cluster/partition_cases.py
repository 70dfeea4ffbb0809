"""The cases for the default of the setting that allows simulated network partitions."""

from mufakat_server.services.tools.launcher.settings import PARTITIONS_VARIABLE

#: The environment of Compose, and whether its nodes allow partitions.
COMPOSE_CASES = [
    ({}, True),
    ({"MUFAKAT_PUBLISH": "127.0.0.2"}, True),
    ({"MUFAKAT_PUBLISH": "0.0.0.0"}, False),
    ({"MUFAKAT_PUBLISH": "192.0.2.5"}, False),
    ({PARTITIONS_VARIABLE: "false"}, False),
    ({PARTITIONS_VARIABLE: "true", "MUFAKAT_PUBLISH": "0.0.0.0"}, True),
]
