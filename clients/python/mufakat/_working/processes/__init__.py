"""Runs jobs in child processes. The parent keeps the connection and the messages.

    Pool ──one task each──> Child ══frames══ job_process.main ──> the worker function
     └──> guard: kills the children if the parent dies

Each child has its own socket, so its death cannot harm another job. It leads its own session, so a stop also reaches
its subprocesses. All systems use the start method `spawn`: a fork would copy the parent's threads and connections,
and a fork server would die from a SIGTERM for the whole process group.
"""

import sys

CHILD_NAME = "mufakat job process"


def is_in_child() -> bool:
    """Also works while a child imports the main module, because `multiprocessing` sets the name before that."""
    module = sys.modules.get("multiprocessing")
    return module is not None and module.current_process().name == CHILD_NAME
