"""The parts of the Celery transport, `mufakat.celery`."""
