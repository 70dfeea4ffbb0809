"""Runs a node whose wall clock differs by seconds from those of the other nodes."""

import os
import runpy
import sys
import time

SKEW_SECONDS = {"node1": -7, "node2": 3, "node3": 12}

if __name__ == "__main__":
    skew_ns, true_ns = SKEW_SECONDS[os.environ["MUFAKAT_NODE_ID"]] * 10**9, time.time_ns
    time.time_ns = lambda: true_ns() + skew_ns
    sys.argv[1:] = ["serve"]
    runpy.run_module("mufakat_server.services.cli", run_name="__main__")
