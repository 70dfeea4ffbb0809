"""Measures which branches of the product the gate takes, in all its processes: `make coverage`.

coverage.py saves its results when a process exits, but most nodes of the tests are killed. So each process marks its
branches at once, in a table that all processes map. A branch is one outcome of a conditional jump in the bytecode.
"""

import mmap
import os
import sys
from types import CodeType
from zlib import crc32

ROOT = os.path.dirname(os.path.dirname(__file__))
FOLDERS = ("raft", "common", "services", "clients/python/mufakat", "clients/python/mufakat_cli")
TABLE = f"{ROOT}/build/branches.bin"
#: The table is indexed by a hash. With this size, one branch in 4,000 shares its byte with another one.
TABLE_BYTES = 2**28


def slot(code: CodeType, source: int, destination: int) -> int:
    name = f"{code.co_filename} {code.co_firstlineno} {code.co_qualname} {source} {destination}"
    return crc32(name.encode()) % TABLE_BYTES


def mapped_table() -> mmap.mmap:
    with open(TABLE, "r+b") as file:
        return mmap.mmap(file.fileno(), TABLE_BYTES, trackfd=False)


def record() -> None:
    """Marks the branches that this process and its forks take."""
    monitoring, tool, events = sys.monitoring, sys.monitoring.COVERAGE_ID, sys.monitoring.events
    # Python runs the `.pth` files of a virtual environment twice.
    if monitoring.get_tool(tool):
        return
    table, product = mapped_table(), tuple(f"{ROOT}/{name}/" for name in FOLDERS)

    def on_branch(code: CodeType, source: int, destination: int) -> object:
        table[slot(code, source, destination)] = 1
        return monitoring.DISABLE

    def on_start(code: CodeType, _offset: int) -> object:
        if code.co_filename.startswith(product):
            monitoring.set_local_events(tool, code, events.BRANCH_LEFT | events.BRANCH_RIGHT)
        return monitoring.DISABLE

    monitoring.use_tool_id(tool, "branches")
    monitoring.register_callback(tool, events.BRANCH_LEFT, on_branch)
    monitoring.register_callback(tool, events.BRANCH_RIGHT, on_branch)
    monitoring.register_callback(tool, events.PY_START, on_start)
    monitoring.set_events(tool, events.PY_START)


def slots_in(code: CodeType) -> list[int]:
    # The compiler generates a function with a branch for each lazy annotation and type alias.
    if code.co_name == "__annotate__" or code.co_varnames[:1] == (".format",):
        return []
    own = [slot(code, source, destination) for source, *outcomes in code.co_branches() for destination in outcomes]
    return own + [each for inner in code.co_consts if isinstance(inner, CodeType) for each in slots_in(inner)]


def measure(command: list[str]) -> int:
    """Runs the command while each Python process of this environment records its branches. Prints the result."""
    # Each traced process runs this module, and must not get further imports from it.
    import subprocess
    import sysconfig
    from pathlib import Path

    Path(TABLE).parent.mkdir(exist_ok=True)
    with open(TABLE, "wb") as file:
        file.truncate(TABLE_BYTES)
    hook = Path(sysconfig.get_path("purelib"), "branches.pth")
    tests = os.path.dirname(__file__)
    hook.write_text(f"import sys; sys.path.append({tests!r}); import branches; sys.path.pop(); branches.record()")
    try:
        code = subprocess.call(command)
    finally:
        hook.unlink()
    table, rows = mapped_table(), {}
    for folder in FOLDERS:
        modules = [compile(path.read_bytes(), path, "exec") for path in Path(ROOT, folder).rglob("*.py")]
        rows[folder] = [table[each] for module in modules for each in slots_in(module)]
    rows["all"] = [mark for marks in rows.values() for mark in marks]
    for name, marks in rows.items():
        print(f"{sum(marks) / len(marks):7.2%}  {sum(marks):6} of {len(marks):6} branches  {name}")
    return code


if __name__ == "__main__":
    sys.exit(measure(sys.argv[1:]))
