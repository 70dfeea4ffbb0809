"""Tests that a data command imports only the modules that it needs. A shell script pays for them in every call.

If a command really needs a further module, add it here. Otherwise import that module in the function that uses it.
"""

import json
import os
import subprocess
import sys
from fnmatch import fnmatchcase

import pytest

from mufakat_cli.commands import DATA

#: Each command may import these modules, and all that they import.
OUTSIDE = """
aiohappyeyeballs asyncio click msgspec base64 contextlib dataclasses datetime decimal encodings.idna gc getpass
hashlib importlib json numbers pathlib pwd random secrets shlex shutil signal urllib.parse
"""
#: The modules of the library that send a request, and the shared modules of the commands.
OURS = """
mufakat mufakat.backoff mufakat.errors
mufakat._client* mufakat._locking mufakat._locking.acquisitions mufakat._locking.hold_checks mufakat._locking.owners
mufakat._locking.renewals mufakat._runtime mufakat._runtime.awaiting mufakat._runtime.clock
mufakat._runtime.system_threads mufakat._runtime.tasks mufakat._values mufakat._values.arguments
mufakat._values.conversion mufakat._values.encoding mufakat._values.fields mufakat._values.forms
mufakat._values.losses mufakat._values.parts mufakat._values.pydantic_dataclasses mufakat._values.type_nodes
mufakat._connection mufakat._connection.async_socket mufakat._connection.blocking_* mufakat._connection.breaker
mufakat._connection.ca_file mufakat._connection.calls mufakat._connection.connector mufakat._connection.frames
mufakat._connection.link mufakat._connection.nodes mufakat._connection.other_clusters mufakat._connection.tcp
mufakat._connection.old_sentences mufakat._connection.waiters mufakat._connection.websocket
mufakat_cli mufakat_cli.advice mufakat_cli.commands mufakat_cli.connection mufakat_cli.entry
mufakat_cli.errors mufakat_cli.listings mufakat_cli.output mufakat_cli.text mufakat_cli.values
"""
#: The modules that define each group of commands.
GROUPS = {
    "cache": "mufakat_cli.cache mufakat_cli.databases",
    "lock": "mufakat_cli.lock mufakat_cli.lock.acquiring mufakat_cli.lock.commands mufakat_cli.lock.periods "
    "mufakat_cli.lock.wait_graph",
    "queue": "mufakat_cli.queue mufakat_cli.queue.admin mufakat_cli.queue.commands mufakat_cli.queue.groups "
    "mufakat_cli.queue.limits mufakat_cli.queue.moves mufakat_cli.queue.rows mufakat_cli.queue.schedules "
    "mufakat_cli.queue.sets mufakat_cli.queue.batches mufakat_cli.queue.jobs mufakat_cli.queue.waiting",
}
TABLES = "rich.console rich.table rich.tree"
LOCKS = "mufakat.locks mufakat._locking* mufakat._connection.subscription"
GUARD = "ctypes mufakat._runtime.signal_copies mufakat_cli.guard*"
#: Command lines that run in this order in one process, and what else they may import. A public module of the library
#: allows all that it imports.
CASES = {
    "cache put k 1; get k; incr k; invalidate t; eviction; delete k": "",
    "cache put l 1; line l; lines": TABLES,
    "cache watch k": "mufakat.caches",
    "lock acquire k --owner o; renew k --owner o --ttl 9; release k --owner o; status k": "",
    "lock acquire t; status t; list; graph; force-release t": TABLES,
    "lock watch k --count 1": LOCKS,
    "lock run r -- true": f"{LOCKS} {GUARD} mufakat_cli.lock.running",
    "queue send q 1; set q max_deliveries=9; pause q; resume q; ack 0:0; cancel 0; cancel-move 0": "",
    "queue schedule s q 1 --every 1h; unschedule s; move m n": "mufakat._queueing mufakat._queueing.schedule_*",
    "queue pause-schedule s; resume-schedule s": "",
    "queue receive q; nack 0:0": "mufakat._consuming mufakat._consuming.source",
    "queue send p 1; redrive p; purge p --yes; delete p --yes": "mufakat._queueing mufakat._queueing.sweeps",
    "queue send t 1; peek t; list; stats t; exceptions t; schedules; moves t": TABLES,
    "queue send j 1 --once a; job --queue j --once a; batch": TABLES,
    "queue send g 1; groups g": f"{TABLES} mufakat.queues",
    "queue run --idle 0.1 w -- true": f"mufakat.queues mufakat_cli.queue.worker {GUARD}",
}
#: No data command needs these, whichever module of the library imports them.
SLOW = ("aiohttp", "importlib.metadata", "mufakat_server")

#: Imports the allowed modules first, so that the test holds for each version of Python and of the dependencies.
PROGRAM = """
import contextlib, importlib, json, os, signal, sys

allowed, lines = json.loads(sys.argv[1])
for name in allowed:
    importlib.import_module(name)
loaded = set(sys.modules)
from mufakat_cli import entry

class Output:
    # A watch ends only with Ctrl-C.
    def __getattr__(self, name):
        return getattr(sys.__stdout__, name)

    def write(self, text):
        if text[:3] == "gap":
            signal.raise_signal(signal.SIGINT)
        return sys.__stdout__.write(text)

sys.stdout, codes = Output(), []
for line in lines:
    sys.argv[1:] = line.split()
    try:
        entry.main()
    except SystemExit as ended:
        codes.append(ended.code)
print(json.dumps([codes, sorted(set(sys.modules) - loaded), sorted(sys.modules)]), file=sys.__stdout__)
"""


def lines_of(case):
    group, _, rest = case.partition(" ")
    return [f"{group} {line}" for line in rest.split("; ")]


def unneeded_modules(case, more, **environ):
    """Runs the commands of a case, and returns the modules that they should not have imported."""
    names = f"{OUTSIDE} {OURS} {GROUPS[case.split()[0]]} {more}".split()
    first = [each for each in names if not each.startswith("mufakat") or each in ("mufakat.caches", "mufakat.queues")]
    command = [sys.executable, "-c", PROGRAM, json.dumps([first, lines_of(case)])]
    done = subprocess.run(command, env=os.environ | environ, capture_output=True, text=True, check=True, timeout=60)
    codes, added, loaded = json.loads(done.stdout.splitlines()[-1])
    # 5 means that the cluster has not found something, and 130 is Ctrl-C.
    assert {*codes} <= {0, 5, 130}, (codes, done.stderr)
    # rich imports its Unicode tables when it measures a text.
    names += ["rich.*"] * (TABLES in more)
    unneeded = [name for name in added if not any(fnmatchcase(name, pattern) for pattern in names)]
    return unneeded + [name for name in SLOW if name in loaded]


def test_each_data_command_has_a_case():
    commands = {f"{group} {name}" for group in GROUPS for name in DATA.get_command(None, group).commands}

    assert commands == {" ".join(line.split()[:2]) for case in CASES for line in lines_of(case)}


@pytest.mark.long
@pytest.mark.parametrize("case", CASES)
def test_command_imports_only_what_it_needs(case, node, nowhere):
    group, _, rest = case.partition(" ")
    # Other tests use the same node.
    own = " ".join(
        f"imports-{word}" if len(word.rstrip(";")) == 1 and word[0].isalpha() else word for word in rest.split()
    )

    assert [] == unneeded_modules(f"{group} {own}", CASES[case], MUFAKAT_NODES=f"{nowhere},{node}")
