"""Provides the default random number generator. Its uses include unique ids.

Code that needs randomness receives a `Random` object and never creates its own. A simulation can therefore run a
whole node with a seeded generator.
"""

from random import Random, SystemRandom

SYSTEM_RANDOM: Random = SystemRandom()
