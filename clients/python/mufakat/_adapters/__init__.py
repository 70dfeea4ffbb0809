"""The parts of the adapters for Celery, taskiq and dogpile.cache."""
