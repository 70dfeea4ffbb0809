"""Builds the Django site of docs/clients/django.md, with the addresses of a test cluster."""

import re
from collections.abc import Sequence
from pathlib import Path

from tests.chaos.clients.programs import documented_file
from tests.languages import Program, make_program

_RECOMMENDED = ("settings.py", "settings.py, for Celery")
#: The blocks of the page that make up the settings, by the scheme of Celery's broker.
BROKERS = {"mufakat": _RECOMMENDED, "sentinel": (*_RECOMMENDED, "settings.py, for Celery's Redis broker")}


def make_site(
    folder: Path, broker: str, redis_ports: Sequence[int], http_ports: Sequence[int] = (), master: str = "mufakat"
) -> Program:
    """Creates the site in the new directory `folder`. Only the broker `mufakat` needs `http_ports`."""
    site = make_program(Path(__file__).with_name("documented") / "django/python", folder)
    ports = {6380 + place: port for place, port in enumerate(redis_ports)}
    ports |= {8100 + place: port for place, port in enumerate(http_ports)}
    settings = "".join(map(documented_file, BROKERS[broker])).replace('"mufakat"', f'"{master}"')
    settings = re.sub(r"\b\d{4}\b", lambda found: str(ports.get(int(found[0]), found[0])), settings)
    (folder / "settings.py").write_text(settings)
    (folder / "tasks.py").write_text(documented_file("tasks.py").replace("mysite.settings", "site_settings"))
    return site
