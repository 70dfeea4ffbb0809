"""Tests of workers: those of the library, `mufakat queue run`, Celery and taskiq."""
