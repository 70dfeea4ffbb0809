"""Times each feature through each interface that offers it, to find the interfaces that are needlessly slow.

`caches`, `locks` and `queues` declare the features. `timing` runs them through the clients of `interfaces`.
"""
