"""Provides the default random number generator, which is used for unique ids among other things.

Code that needs randomness receives a `Random` object and never creates its own. A simulation can therefore run a
whole node with a seeded generator.
"""

from random import Random, SystemRandom

SYSTEM_RANDOM: Random = SystemRandom()
