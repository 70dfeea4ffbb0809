"""`python -m services.cli`: the program without its script."""

from mufakat_server.services.cli.entry import main

main()
