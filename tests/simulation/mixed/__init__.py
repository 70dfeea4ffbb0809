"""Mixed seeds, in which the features of the cache meet under faults.

The other seeds check strict histories, so they must avoid eviction and flushes. These checks allow both:

    values.py      no read gets a value after its invalidation was acknowledged
    jobs.py        a connected client receives what it popped
    locks.py       a late reply does not grant or extend an expired lock
    replicas.py    the policy allows each eviction, and each entry changes the same lines in all replicas

Cached values are in database 0, which the clients flush. Jobs and locks are in database 1.
"""
