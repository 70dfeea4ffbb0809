"""The documented settings, and the rest that a site needs."""

from settings import *  # noqa: F403

SECRET_KEY = "only for tests"
