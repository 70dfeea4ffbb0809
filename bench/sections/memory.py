"""Measures the memory per lock, message, key and element. The results hardly vary, so each has one run."""

from bench.costs import memory
from bench.costs.elements import element_bytes
from bench.results import Section
from bench.scenarios import OURS, REDIS


def measure(section: Section) -> None:
    """Adds the overhead of an item of each group, and the size of an element of each Redis type, in bytes."""
    print("  locks, messages and keys", flush=True)
    overheads = memory.in_new_processes(memory.measure, [(group, section.effort.items) for group in memory.WHAT])
    for group, overhead in zip(memory.WHAT, overheads, strict=True):
        section.add(group, OURS, overhead)
    print("  elements of Redis collections", flush=True)
    for name, ours, theirs in element_bytes(section.effort.items):
        section.add(name, OURS, ours)
        section.add(name, REDIS, theirs)
