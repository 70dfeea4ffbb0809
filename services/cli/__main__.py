"""Runs the `mufakat` command with `python -m`."""

from mufakat_server.services.cli.entry import main

main()
