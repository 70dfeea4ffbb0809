"""The job for work.py. RQ cannot run a function of the main module."""

from rq import get_current_job


def record(number):
    get_current_job().connection.rpush("runs", number)
    return number
