"""Raft's invariants. Both simulations check them after every turn of every replica.

Each check names its source: a section of the paper or thesis, or a known bug (tests/CHECKLIST.md). A check inspects
only what has changed (`observer.py`), so all checks together cost less than the turns.
"""
