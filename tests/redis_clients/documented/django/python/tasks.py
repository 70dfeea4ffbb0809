"""The Celery application for work.py and its worker. `settings` comes from the docs."""

import os

from celery import Celery

os.environ["DJANGO_SETTINGS_MODULE"] = "site_settings"
app = Celery("tasks")
app.config_from_object("django.conf:settings", namespace="CELERY")


@app.task
def double(number):
    return 2 * number
