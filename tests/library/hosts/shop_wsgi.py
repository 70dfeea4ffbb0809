"""The shop for gunicorn. Each request also makes a Django query, which fails if it sees a running event loop."""

from django.conf import settings
from shop import order

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})


def app(environ, start_response):
    # With `--preload`, an earlier import would come before gevent's patches, which Django does not support.
    from django.db import connection

    cents = order(int(environ["PATH_INFO"][1:]))
    connection.cursor().execute("select 1")
    start_response("200 OK", [])
    return [str(cents).encode()]
