"""Tries every order of a few wipes, stops, starts, cuts and recoveries on the model of a group.

A fault follows the previous one at once, or after the group has settled. With `interrupts`, one fault of each order
may instead occur after any step. States that differ only in their timers and messages in flight are explored once.

    python -m tests.raft.admission.search
"""

import pickle
from dataclasses import replace
from itertools import product
from multiprocessing import get_context

from tests.raft.admission.model import Broken, Model

#: `(targets, number of faults, interrupts)`. A fault affects all nodes of one target, so that a few faults suffice to
#: take the majority from five nodes.
SCOPES = (
    ("a b c", 2, True), ("a b c", 3, False), ("ab c", 4, False),
    ("a b c d e", 1, True), ("a b c d e", 2, False), ("abc de", 2, True), ("ab c de", 3, False),
)  # fmt: skip
BOOTSTRAPS = ("majority", "all", "backup")
#: `late`: only a majority has ever run. `no identity`: the same, with data of release 0.2.0.
#: `power loss`: a minority has replied to the other founders, and has stopped before it stored anything.
ORIGINS = ("first start", "power loss", "running", "late", "no identity", "recovered")


def initial(ids, bootstrap, origin):
    if origin == "first start":
        model = Model(ids, bootstrap)
        if bootstrap == "backup":
            model.recover(ids)
        return model
    minority = ids[len(ids) // 2 + 1 :]
    if origin == "power loss":
        model = Model(ids, "all")
        model.stop_before_first_write(minority)
    else:
        model = _complete(ids, minority, origin)
    for node in model.nodes.values():
        node.settings = replace(node.settings, bootstrap=bootstrap)
    return model


def _complete(ids, minority, origin):
    model = Model(ids, "majority")
    if origin in ("late", "no identity"):
        model.stop(minority)
    if origin == "no identity":
        for node in model.running:
            node.admission.new_group_id = None
    model.settle()
    if origin == "recovered":
        model.recover(ids[-1])
        model.wipe(ids[:-1])
        model.settle()
    assert model.is_complete()
    return model


def faults_of(model, targets):
    for ids in targets:
        node = model.nodes[ids[-1]]
        yield from (("wipe", ids), ("stop" if node.runs else "start", ids), ("cut", ids))
        if node.has_data:
            yield "recover", node.id


class Search:
    """A breadth-first search, so that a failure has the fewest possible faults."""

    def __init__(self, targets, bootstrap, origin):
        self.targets = targets.split()
        self.first = initial(targets.replace(" ", ""), bootstrap, origin)
        self.visited, self.expanded = set(), set()
        self.orders = 0

    def run(self, faults, interrupts=False):
        """Raises Broken with the order of the faults. Returns the number of orders that led to a new state."""
        level = list(self._moments(self.first, (), interrupts, is_last=False))
        for left in reversed(range(faults)):
            level = [moment for each in level for moment in self._after_each_fault(*each, is_last=not left)]
        return self.orders

    def _after_each_fault(self, saved, story, may_interrupt, *, is_last):
        for fault, ids in faults_of(pickle.loads(saved), self.targets):
            model = pickle.loads(saved)
            getattr(model, fault)(ids)
            if _is_new(self.visited, model, may_interrupt):
                self.orders += 1
                yield from self._moments(model, (*story, f"{fault} {ids}"), may_interrupt, is_last)

    def _moments(self, model, story, may_interrupt, is_last):
        """Runs the model, and yields the moments at which the next fault can occur."""

        def moment(told, may_interrupt):
            if not is_last and _is_new(self.expanded, model, may_interrupt):
                yield pickle.dumps(model), told, may_interrupt

        try:
            yield from moment(story, may_interrupt)
            for steps, _ in enumerate(model.changes(), 1):
                if may_interrupt:
                    yield from moment((*story, f"{steps} steps"), False)
            story = (*story, "settle")
            yield from moment(story, may_interrupt)
            if _is_new(self.visited, model, "healed"):
                story = (*story, "heal")
                if model.heal():
                    model.settle()
                if not model.is_complete() and not any(each.startswith(("wipe", "recover")) for each in story):
                    raise Broken("the group is incomplete, although no disk was lost")
        except Broken as error:
            raise Broken(f"{error}, after: {', '.join(story)}") from None


def _is_new(seen, model, kind):
    count = len(seen)
    seen.add(hash((model.state, kind)))
    return len(seen) > count


def _search(case):
    (targets, faults, interrupts), bootstrap, origin = case
    name = f"{targets:10} {faults} faults{', interrupting' * interrupts:15} {bootstrap:9} {origin:12}"
    try:
        orders = Search(targets, bootstrap, origin).run(faults, interrupts)
    except Broken as error:
        print(f"{name} BROKEN: {error}", flush=True)
        return 0
    print(f"{name} {orders:6} orders", flush=True)
    return orders


if __name__ == "__main__":
    # A group that only a backup creates has no founders.
    cases = [case for case in product(SCOPES, BOOTSTRAPS, ORIGINS) if case[1:] != ("backup", "power loss")]
    with get_context("fork").Pool() as pool:
        counts = pool.map(_search, cases, chunksize=1)
    print(f"{len(counts)} searches, {sum(counts)} orders, {counts.count(0)} broken")
    raise SystemExit(0 in counts)
