"""Measures the most expensive log entry of each command, in the worst state that the default limits allow.

    python -m bench.costs.entries [--only release]          (`make bench-entries`)

A node applies an entry without yielding, so an expensive entry blocks every replica. `CASES` has at least one case
for each command class. `Case.measure` reports CPU time. `Case.count` reports executed bytecode instructions, which
are deterministic; `tests/services/base/test_entry_costs.py` checks them against `INSTRUCTIONS_MAX`.

To add a case, write a function without arguments that builds the state with `Group.apply` and returns `Ready`. Then
add it to `CASES` in the module of the service. Follow-up entries that finish deferred work are also measured.
"""

from bench.costs.entries import caches, jobs, locks, queues, schedules
from bench.costs.entries.case import Case

CASES: tuple[Case, ...] = (*locks.CASES, *queues.CASES, *jobs.CASES, *schedules.CASES, *caches.CASES)

#: Instruction limit for one entry, about 25 ms. An entry that fails to defer its excess work is far above the
#: limit.
INSTRUCTIONS_MAX = 2_500_000
