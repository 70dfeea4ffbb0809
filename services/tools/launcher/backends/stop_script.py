"""Writes a shell script into the folder of a local cluster. The script stops the cluster's node processes.

Users need it after uninstalling this package or deleting its virtualenv: the nodes still run, but `mufakat` is gone.
"""

import contextlib

from ..home import Home, write_file
from .backend import STOP_GRACE_SECONDS

SCRIPT = r"""#!/bin/sh
# Stops the Mufakat nodes that run in this folder, and keeps their data. It needs no installed package.
cd "$(dirname "$0")" || exit 1

# A recorded pid may be reused, or come from a copy of this folder. Only the real node has this exact file open.
is_node() {
    if [ -d /proc/self/fd ]; then
        for open in /proc/"$1"/fd/*; do
            [ "$open" -ef "$2" ] && return 0
        done
        return 1
    fi
    lsof -t "$2" 2>/dev/null | grep -qx "$1"
}

# Sends the signal $1 to each running node, and prints $2 unless it is empty. Fails if no node runs.
signal_all() {
    none=1
    for file in */*/data/PROCESS; do
        [ -f "$file" ] || continue
        pid=$(sed -n 's/.*"pid": \([1-9][0-9]*\).*/\1/p' "$file")
        [ -n "$pid" ] && is_node "$pid" "$file" || continue
        none=0
        case " $found " in *" $pid "*) ;; *) found="$found $pid" ;; esac
        kill "-$1" "$pid" 2>/dev/null
        [ -z "$2" ] || echo "${file%/data/PROCESS} (pid $pid) $2."
    done
    return $none
}

# Linux hides the open files of an exiting process before it releases their locks. Only a zombie has released them.
is_exiting() {
    for pid in $found; do
        grep -qs '^State:.[^ZX]' /proc/"$pid"/task/*/status && return 0
    done
    return 1
}

found=
signal_all TERM "is being stopped"
# A frozen node handles SIGTERM only after it has resumed.
signal_all CONT ""
waited=0
while signal_all 0 "" || is_exiting; do
    if [ $waited -eq GRACE ]; then
        signal_all KILL "did not stop in time and was killed"
    elif [ $waited -gt $((2 * GRACE)) ]; then
        signal_all 0 "did not exit after SIGKILL" >&2 || echo "One of these processes is still exiting:$found." >&2
        exit 1
    fi
    sleep 1
    waited=$((waited + 1))
done
echo "No node is running in $PWD."
""".replace("GRACE", f"{STOP_GRACE_SECONDS:.0f}")


def ensure_stop_script(home: Home) -> None:
    """Writes the script unless it is up to date. A full disk must not prevent a start, so errors are ignored."""
    path = home.stop_script_path
    with contextlib.suppress(OSError):
        if not path.exists() or path.read_bytes() != SCRIPT.encode():
            write_file(path, SCRIPT, mode=0o700)
